"""Default codec of a run with standalone learners, which depends on whether they are on other machines."""

from workbench.config import RunConfig
from workbench.config.changes import change_config
from workbench.config.given_keys import given_keys
from workbench.config.methods import method_keys
from workbench.engine.remote.auth import host_and_port, is_loopback


def choose_codec(config: RunConfig, address: str, is_stored: bool) -> tuple[RunConfig, str]:
    """Return the config with the codec for its network, and a note that explains the choice.

    Parameters
    ----------
    config
        A codec that the user or the method has set is kept.
    address
        Address at which the syncer listens.
    is_stored
        Whether the config is that of an earlier run, whose codec is kept too.
    """
    if is_stored or "codec" in given_keys(config) | method_keys(config.method):
        return config, f"codec = {config.codec}, as asked for"
    host, _ = host_and_port(address)
    if is_loopback(host):
        return config, f"codec = {config.codec}: {address} is reached from this machine only"
    return change_config(config, derived={"codec": "bf16"}), (
        "codec = bf16: across machines a contribution travels as its difference to the base version, in 2 bytes a "
        "parameter; --set codec=f32 sends it whole"
    )
