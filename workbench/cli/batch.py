"""The ``workbench`` command at the lower priority of batch work, as the dashboard starts it."""

import os
import sys

from workbench.cli.main import main
from workbench.host.priority import BATCH_NICE

if __name__ == "__main__":
    os.nice(BATCH_NICE)
    sys.exit(main())
