"""One small world whose every state within bounds is visited (`tests.model_checking.search`)."""
