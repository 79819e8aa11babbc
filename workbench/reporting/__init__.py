"""The form of every answer: a finding with its caveats, its table of results and its forest plot."""
