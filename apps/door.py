"""The earlier name of ``auth.py``, for commands that give it as ``--auth-module``."""

import runpy
from pathlib import Path

_auth = runpy.run_path(str(Path(__file__).with_name("auth.py")))  # Panel loads this file by path, not as a package
get_user = _auth["get_user"]
get_login_url = _auth["get_login_url"]
