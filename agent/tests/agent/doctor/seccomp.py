"""Runs a command under a seccomp filter like the one that systemd installs.

Usage: seccomp.py FAMILIES DENIED COMMAND...

FAMILIES lists the allowed address families, as in RestrictAddressFamilies=. DENIED lists the
system calls that fail with EPERM. Both are separated by spaces.
"""

import ctypes
import errno
import os
import socket
import sys

ALLOW = 0x7FFF0000
ERRNO = 0x00050000
EQUALS = 4


class Comparison(ctypes.Structure):
    _fields_ = (
        ("argument", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("first", ctypes.c_uint64),
        ("second", ctypes.c_uint64),
    )


library = ctypes.CDLL("libseccomp.so.2")
library.seccomp_init.restype = ctypes.c_void_p
context = ctypes.c_void_p(library.seccomp_init(ALLOW))


def deny(name, error, *comparisons):
    number = library.seccomp_syscall_resolve_name(name.encode())
    array = (Comparison * len(comparisons))(*comparisons)
    assert library.seccomp_rule_add_array(context, ERRNO | error, number, len(array), array) == 0


allowed = {getattr(socket, name) for name in sys.argv[1].split()}
for family in set(socket.AddressFamily) - allowed:
    deny("socket", errno.EAFNOSUPPORT, Comparison(0, EQUALS, family, 0))
for call in sys.argv[2].split():
    deny(call, errno.EPERM)
assert library.seccomp_load(context) == 0
os.execvp(sys.argv[3], sys.argv[3:])
