"""Live page: watch and steer a running run.

`watcher` polls the run, `spans` holds its last minutes, `controls` are the buttons, `commands` follows each click to
its effect, `run_state` is the banner.
"""
