# Builds the VMOD for the installed Varnish or Vinyl Cache:
#
#   make BUILD_DIR=/tmp/vmod-watchfire
#   make BUILD_DIR=/tmp/vmod-watchfire install

ifndef BUILD_DIR
$(error BUILD_DIR is not set; set it to a directory outside the source tree)
endif
API ?= $(shell pkg-config --exists vinylapi && echo vinylapi || echo varnishapi)
ifneq ($(shell pkg-config --exists $(API) && echo found),found)
$(error Varnish's headers were not found; install pkg-config, and libvarnishapi-dev or libvinylapi-dev)
endif
ifeq ($(shell pkg-config --max-version=7.0.99 $(API) && echo old),old)
$(error The VMOD needs Varnish 7.1 or later)
endif

CFLAGS ?= -O2 -g
WARNINGS ?= -Wall -Wextra -Werror
WATCHFIRE_CFLAGS ?= $(shell pkg-config --cflags watchfire-table)
WATCHFIRE_LIBS ?= $(shell pkg-config --libs watchfire-table)
VMOD_DIR ?= $(shell pkg-config --variable=vmoddir $(API))

VARNISH_CFLAGS := $(patsubst -I%,-isystem %,$(shell pkg-config --cflags $(API)))
VMODTOOL := $(shell pkg-config --variable=vmodtool $(API))
SOURCES := backend.c directors.c fetch.c hook.c log.c monitor.c pool.c probe.c status.c table.c vmod.c
VMOD := $(BUILD_DIR)/libvmod_watchfire.so

# A running Varnish loads an upgraded VMOD with the next VCL, but keeps the shared library that it
# has already loaded. The VMOD therefore contains a private copy of the library.
STATIC_LIBS := -Wl,--push-state,-Bstatic $(WATCHFIRE_LIBS) -Wl,--pop-state
HAS_STATIC := $(shell $(CC) -shared $(LDFLAGS) $(STATIC_LIBS) -o /dev/null 2>/dev/null && echo yes)
ifeq ($(HAS_STATIC),yes)
LIBS := $(STATIC_LIBS) -Wl,--exclude-libs,ALL -Wl,--gc-sections -ldl -lm
else
$(warning libwatchfire_table.a was not found; restart Varnish after each upgrade of this VMOD)
LIBS := $(WATCHFIRE_LIBS)
endif

# The targets are phony because make cannot detect an upgrade of Varnish, which needs a new build.
.PHONY: all install

all:
	mkdir -p "$(BUILD_DIR)"
	touch "$(BUILD_DIR)/config.h"
	cd "$(BUILD_DIR)" && python3 -B "$(VMODTOOL)" --strict "$(CURDIR)/vmod_watchfire.vcc"
	$(CC) -std=gnu11 -D_GNU_SOURCE $(WARNINGS) -fPIC -shared -pthread $(CPPFLAGS) $(CFLAGS) \
		-I"$(BUILD_DIR)" $(VARNISH_CFLAGS) $(WATCHFIRE_CFLAGS) \
		$(SOURCES) "$(BUILD_DIR)/vcc_if.c" -o "$(VMOD)" $(LDFLAGS) $(LIBS)

install:
	install -D -m 0644 "$(VMOD)" "$(DESTDIR)$(VMOD_DIR)/libvmod_watchfire.so"
