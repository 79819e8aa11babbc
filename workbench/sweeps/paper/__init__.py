"""The experiments of the paper (arXiv 2604.21428) as sweep files, which `catalog` opens by name.

A preset brings its own inner learning rate for all arms. A study of a script starts it once for each learner of each
run, and once more for validation. A script without ``{batch:N}`` cannot run a data-parallel arm, or an arm that divides
the global batch among another number of learners. With a script or a custom model, ``paper/scavenging`` also needs
``virtual.bandwidth``. Its data-parallel arms exchange gradients, which a script cannot do.

In ``paper/grace`` a script's loop ends with its fastest learner, so set ``until.tokens`` to give all arms the same
tokens. With a script, this study refuses ``total_steps``. It cuts the model into 12 fragments, so for a model with
fewer tensors, lower both ``fragments`` and ``sync_interval``. The runs of ``paper/staleness`` have a custom part, so
their replay needs ``--trust``.
"""
