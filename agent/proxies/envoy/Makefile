# Builds the Envoy module: make -C agent/proxies/envoy OUT=/absolute/directory
#
# If pkg-config cannot find libwatchfire_table, set WATCHFIRE_CFLAGS and WATCHFIRE_LIBS.

ifeq ($(filter /%,$(OUT)),)
$(error set OUT to the absolute path of the output directory)
endif

CFLAGS ?= -O2 -g
WARNINGS ?= -Wall -Wextra -Werror
WATCHFIRE_CFLAGS ?= $(shell pkg-config --cflags watchfire-table)
WATCHFIRE_LIBS ?= $(shell pkg-config --libs watchfire-table)
SANITIZERS ?= address,undefined

SOURCES = idle.c log.c logger.c module.c pool.c results.c settings.c tables.c
INPUTS = $(SOURCES) $(wildcard *.h) Makefile
COMPILE = $(CC) -std=gnu11 $(WARNINGS) -pthread $(CPPFLAGS) $(CFLAGS) $(WATCHFIRE_CFLAGS)
LIBS = $(LDFLAGS) $(WATCHFIRE_LIBS) -ljansson

# `-z nodelete` keeps the module loaded, because its thread never exits.
$(OUT)/libwatchfire.so: $(INPUTS)
	mkdir -p $(OUT)
	$(COMPILE) -shared -fPIC -fvisibility=hidden -Wl,-z,nodelete -o $@ $(SOURCES) $(LIBS)

$(OUT)/test_host: $(INPUTS) test_host.c
	mkdir -p $(OUT)
	$(COMPILE) -fsanitize=$(SANITIZERS) -fno-sanitize-recover=all \
		-Wl,--wrap=watchfire_rank,--wrap=watchfire_tracker_poll -o $@ $(SOURCES) test_host.c $(LIBS)
