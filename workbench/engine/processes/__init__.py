"""Start and placement of a run's processes, and the auxiliary ones: evaluator, recorder, checkpoint writer."""
