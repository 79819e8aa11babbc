"""The chip of a Mac, which has no ``/proc/cpuinfo``, and whose GPU only scripts use."""

import ctypes

MPS = "mps"
"""PyTorch's name of the GPU of Apple silicon."""
NAME_BYTES_MAX = 256


def chip_name() -> str:
    """Return the name of this Mac's processor, such as ``Apple M3 Pro``; "" on other systems."""
    sysctlbyname = getattr(ctypes.CDLL(None), "sysctlbyname", None)
    if sysctlbyname is None:
        return ""
    name = ctypes.create_string_buffer(NAME_BYTES_MAX)
    size = ctypes.c_size_t(NAME_BYTES_MAX)
    failed = sysctlbyname(b"machdep.cpu.brand_string", name, ctypes.byref(size), None, ctypes.c_size_t(0))
    return "" if failed else name.value.decode(errors="replace")


def has_mps() -> bool:
    return chip_name().startswith("Apple")
