/* Logging, and quoting of names for the log and for JSON. */
#include <stdio.h>

#include "vmod_watchfire.h"

/* Before Varnish 7.3, a transaction ID is an integer. */
#ifndef NO_VXID
#define NO_VXID 0
#endif

#define LINE_BYTES 1024
/* The manager copies standard error to its log, but does not read it while a
 * VCL loads. These limits keep the output well below the capacity of the pipe,
 * because a full pipe would block the load until the manager kills the child. */
#define STDERR_LINES_MAX 20
#define STDERR_PERIOD_NS (10 * NS_PER_S)

/* Counts a line, and returns its position in the current period. */
static uint64_t count_line(void) {
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    static uint64_t period_end_ns, lines;

    uint64_t now_ns = watchfire_now_ns();
    AZ(pthread_mutex_lock(&lock));
    if (now_ns >= period_end_ns) {
        period_end_ns = now_ns + STDERR_PERIOD_NS;
        lines = 0;
    }
    uint64_t position = ++lines;
    AZ(pthread_mutex_unlock(&lock));
    return position;
}

/* Replaces each line break with a semicolon, and shortens the indentation after it to one space. */
static void join_lines(char *text) {
    char *to = text;
    for (const char *from = text; *from; from++) {
        if (*from == '\n') {
            *to++ = ';';
            while (from[1] == ' ' && from[2] == ' ') {
                from++;
            }
        } else {
            *to++ = *from;
        }
    }
    *to = '\0';
}

void wf_log(const char *format, ...) {
    char line[LINE_BYTES];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    join_lines(line);

    VSL(SLT_Error, NO_VXID, "watchfire: %s", line);
    uint64_t position = count_line();
    if (position <= STDERR_LINES_MAX) {
        fprintf(stderr, "watchfire: %s\n", line);
    } else if (position == STDERR_LINES_MAX + 1) {
        fputs("watchfire: too many messages; see the rest with varnishlog -d -g raw -i Error\n",
              stderr);
    }
}

/* Returns the length of the UTF-8 sequence at the start of text, or 0 if it is invalid. */
static size_t sequence_bytes(const unsigned char *text, size_t bytes) {
    static const uint32_t minimum[] = {0, 0, 0x80, 0x800, 0x10000};
    if (text[0] < 0x80) {
        return 1;
    }
    size_t length = text[0] >= 0xf0 ? 4 : text[0] >= 0xe0 ? 3 : 2;
    if (text[0] < 0xc0 || text[0] > 0xf4 || length > bytes) {
        return 0;
    }
    uint32_t code = text[0] & (0x7fu >> length);
    for (size_t i = 1; i < length; i++) {
        if ((text[i] & 0xc0) != 0x80) {
            return 0;
        }
        code = code << 6 | (text[i] & 0x3f);
    }
    bool is_surrogate = code >= 0xd800 && code <= 0xdfff;
    return code < minimum[length] || code > 0x10ffff || is_surrogate ? 0 : length;
}

void wf_quote_bytes(struct vsb *out, const char *text, size_t bytes) {
    VSB_putc(out, '"');
    for (size_t at = 0; at < bytes;) {
        const unsigned char *next = (const unsigned char *)text + at;
        size_t length = sequence_bytes(next, bytes - at);
        if (length == 0) {
            VSB_cat(out, "\\ufffd");
        } else if (*next < ' ' || *next == 0x7f) {
            VSB_printf(out, "\\u%04x", *next);
        } else if (*next == '"' || *next == '\\') {
            VSB_printf(out, "\\%c", *next);
        } else {
            VSB_bcat(out, next, (ssize_t)length);
        }
        at += length ? length : 1;
    }
    VSB_putc(out, '"');
}

void wf_quote(struct vsb *out, const char *text) {
    if (text && *text) {
        wf_quote_bytes(out, text, strlen(text));
    } else {
        VSB_cat(out, "null");
    }
}
