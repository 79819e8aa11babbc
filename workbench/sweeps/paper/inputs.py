"""The inputs of a study, for results that are kept apart from their runs, as those of the manual's findings are."""

import json

import xxhash

from workbench.config import RunConfig
from workbench.config.footprint import Work
from workbench.config.stored_keys import with_stored_keys
from workbench.sweeps.inputs import devices_of
from workbench.sweeps.paper import corpus
from workbench.sweeps.paper.catalog import study_spec
from workbench.tape.validity import CONFIG, DATA, DEVICES, REVISION, software
from workbench.training.devices.workload import Workload


def study_inputs(study: str, *, on: str = "", published: bool = False) -> dict[str, str]:
    """Return the inputs that all arms of one of the paper's studies share, to store beside its numbers.

    Parameters
    ----------
    study : str
        Name of the study, such as ``"paper/failures"``.
    on : str
        ``ray`` if it trains on a Ray cluster; by default it trains on this machine.
    published : bool
        Whether the numbers are to hold on every machine and in later versions, until a correction changes values.

    Returns
    -------
    dict of str to str
        A digest or version for each input, by name: the study's settings, its corpus and the revision of the results.
        Unless ``published``, also the libraries, the workbench's code and the devices. `workbench.changed_inputs` takes
        it.

    Notes
    -----
    The manual's findings and the effects of the example run are published results. They record no devices, libraries or
    source, and hold until a correction of the workbench changes values. To keep a study's numbers in the same way,
    store ``wb.study_inputs(study)`` beside them, and check that with ``wb.changed_inputs``.
    """
    spec = study_spec(study)
    settings = json.dumps([with_stored_keys(spec.fixed), spec.conditions], sort_keys=True)
    inputs = {CONFIG: xxhash.xxh3_64_hexdigest(settings.encode()), DATA: corpus.DIGEST, "revision": str(REVISION)}
    return inputs if published else inputs | software() | {DEVICES: devices_of(Workload(RunConfig(), Work.VIRTUAL), on)}
