"""Virtual time: the driver of all machines in one process, its network and faults, training, and the fuzzer."""

import sys

from workbench.utils.callable_package import CallablePackage

sys.modules[__name__].__class__ = CallablePackage
