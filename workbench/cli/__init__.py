"""The ``workbench`` command. A verb parses its flags, calls the library and prints the result.

`main` loads only the module of the verb that was typed. That module has ``add_VERB``, which declares the flags, and
``run_VERB``, whose docstring is the verb's help. Heavy libraries are imported inside functions, so that ``--help`` and
the refusal of a wrong flag come at once.

`options` has the flags that verbs share, `output` prints results, and `shell` has the exit codes and prints to stderr.
"""
