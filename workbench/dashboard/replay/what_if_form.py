"""Form "what if": change something from the cursor or the start on; each value gets its answer here."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from workbench.analysis.compare.comparison import compare
from workbench.config.aliases import documented_key
from workbench.config.keys import CHOICES, parse
from workbench.dashboard.components import style
from workbench.dashboard.components.fields import LABELS, Fields, assignments, text_of
from workbench.dashboard.jobs import WhatIfJob, WhatIfRequest, page_words
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.session import Session
from workbench.dashboard.urls import COMPARE, RUNS_MAX
from workbench.errors import ConfigError
from workbench.protocol.records import label_of
from workbench.tape import TapeError, open_tape
from workbench.tape.causality.state_at import moments_of
from workbench.views.cards import named_caveats, names_of, verdict
from workbench.views.markup import data_table, html, table_cell
from workbench.views.timeline import WhatIfLine, what_if_line

KEYS = (
    "quorum",
    "grace",
    "grace_s",
    "grace_gamma",
    "eligibility",
    "merge",
    "weights",
    "outer",
    "outer_rate",
    "outer_momentum",
    "fold",
    "fold_alpha",
    "inner.rate",
    "lead",
    "codec",
    "update_codec",
    "max_staleness",
    "early_pull",
    "correct",
)
"""Keys that may change; their values are checked when the question is answered."""
NOTHING = "nothing"
CURSOR, START = "the cursor", "the start"
"""Places from which a change may act."""
POLL_EVERY_MS = 500
SEEDS_MAX = 5


def _title(question: WhatIfRequest) -> str:
    """Return the name of a question's line.

    >>> _title(WhatIfRequest(without=("kill:1",))), _title(WhatIfRequest((("merge", "mean"),), 57, seeds=3))
    ('without kill L1', 'merge = mean from step 57, first of 3 seeds')
    """
    name = question._replace(without=tuple(fault.replace(":", " L") for fault in question.without)).name
    since = f" from step {question.from_round:,}" if question.from_round >= 0 else ""
    seeds = f", first of {question.seeds} seeds" if question.seeds > 1 else ""
    return name + since + seeds


class ForkForm:
    """Form of the what-if, with the answers so far.

    asked: the oldest first
    on_lines: called with a line for each question whenever one has advanced, and the name of the one to show if new
    """

    def __init__(self, session: Session, recording: Recording) -> None:
        self._session, self._recording = session, recording
        self._event = 0
        self._callback: Any = None
        self.asked: list[WhatIfJob] = []
        self.on_lines: Callable[[list[WhatIfLine], str | None], None] = lambda lines, name: None
        self._lines: dict[WhatIfJob, WhatIfLine] = {}
        self._faults = sorted({self._name(event) for event in recording.places("fault").tolist()})
        self._made: list[dict[str, Any]] = [
            {"key": "change", "choices": [NOTHING, *KEYS], "names": LABELS, "about": "a setting"},
            {
                "key": "to",
                "wide": True,
                "about": "one value, or several with commas between them: each gets its answer",
            },
            {"key": "with", "wide": True, "hint": "quorum=3, outer_lr=0.5", "about": "further changes, for each value"},
            {"key": "from", "choices": [CURSOR, START], "about": "where the change begins to act"},
            {
                "key": "without",
                "choices": [NOTHING, *self._faults],
                "about": "a fault that is left out of the whole run",
            },
            {"key": "seeds", "choices": [str(n) for n in range(1, SEEDS_MAX + 1)], "about": "answers to each question"},
        ]
        self.texts = {"change": NOTHING, "to": "", "with": "", "from": CURSOR, "without": NOTHING, "seeds": "1"}
        self.fields = Fields(action="compute")
        self.fields.on_message = self.on_message
        self._where, self._results = style.pane(""), style.pane("")
        self._show()

    def panel(self, *below: Any) -> Any:
        head = html("<h2>What if …</h2>")
        if not self._session.may_control:
            needs = "a tape that was opened from a run folder" if self._session.embedded else "the link with controls"
            return style.card(head, html('<p class="quiet">View only: a what-if needs {}.</p>', needs), *below)
        return style.card(head, self.fields, self._where, self._results, *below)

    def move(self, event: int) -> None:
        if event != self._event:
            self._event = event
            self._check()

    def fill(self, key: str = "", to: str = "", without: str = "", more: str = "") -> None:
        """Put a question about the whole run into the fields: a setting and ``more`` changes, or a fault to omit."""
        known = key in KEYS
        self.texts |= {"change": key if known else NOTHING, "to": to, "from": START if known else CURSOR}
        self.texts |= {"without": without or NOTHING, "with": more}
        self._show()

    def _show(self) -> None:
        key = self.texts["change"]
        settings = moments_of(self._recording.tape).settings(self._event)
        now = text_of("" if settings is None else settings.in_force().get(key, ""))
        others = [choice for choice in CHOICES.get(key, ()) if choice != now]
        alternatives = f"; {', '.join(others)}" if others else ""
        hint = f"now {now}{alternatives}" if now else ""
        fields = [{**field, "hint": hint} if field["key"] == "to" else field for field in self._made]
        self.fields.param.update(values=dict(self.texts), fields=fields)
        self._check()

    def on_message(self, message: dict[str, Any]) -> None:
        texts = {key: str(text) for key, text in dict(message.get("values", {})).items() if key in self.texts}
        changed = texts.get("change", self.texts["change"]) != self.texts["change"]
        self.texts |= texts | ({"to": ""} if changed else {})
        if changed:
            self._show()
        questions = self._check()
        if message.get("go") and questions:
            self.ask(questions)

    def ask(self, questions: list[WhatIfRequest]) -> None:
        """Compute the questions, and show the first in the timeline."""
        site, title = self._session.site, _title(questions[0])
        try:
            self.asked += [site.fork(self._recording.path, question, self._answer) for question in questions]
        except ConfigError as error:
            self._results.object = style.banner_html(str(error), bad=True)
            self.on_lines([{"name": title, "verdict": f"✕ {error}", "caveats": []}], title)
            return
        if self._callback is None:
            self._callback = self._session.host.every(self._poll_jobs, POLL_EVERY_MS)
        self._poll_jobs(title)

    def _check(self) -> list[WhatIfRequest]:
        """Return the questions, and show errors at their fields."""
        self._where.object = html('<p class="quiet">{}</p>', self._acts())
        try:
            questions, problems = self.questions(), {}
        except ConfigError as error:
            field = "to" if self.texts["to"] else "change"
            if error.key == "with":
                field = "with"
            questions, problems = [], {field: page_words(str(error))}
        incomplete = self.texts["change"] != NOTHING and not self.texts["to"].strip()
        self.fields.problems = {} if incomplete else problems
        return questions

    def _acts(self) -> str:
        """Return the text that says where a change begins to act, or that it has no effect."""
        round_, opened = self._round(), self._recording.series("round")
        if round_ is not None:
            where = "from the start of the run" if round_ < 0 else f"from the round of step {round_:,} on"
            return f"A change acts {where}."
        if not len(opened):
            return "The run opened no round, so a change has no effect."
        last = f"event {opened[-1]:,}, the opening of round {self._recording.round_of(opened[-1]):,}"
        return (
            f"No round opens from event {self._event:,} on, so a change has no effect. Move the cursor to {last}, or "
            "before, or let the change act from the start."
        )

    def _round(self) -> int | None:
        """Return the first round that opens from the cursor on; -1 for the start of the run, None for none."""
        if self.texts["from"] == START:
            return -1
        opened = self._recording.series("round")
        following = opened.count_before(self._event)
        if following == len(opened):
            return None
        return self._recording.round_of(opened[following]) if following else -1

    def _name(self, event: int) -> str:
        record = self._recording.record(event)
        label = label_of(record.peer)
        return f"{record.reason}:{label[1:]}" if label.startswith("L") else record.reason

    def questions(self) -> list[WhatIfRequest]:
        """Return the questions in the fields, one for each value. Raises ConfigError: the questions are not possible
        from this place.
        """
        key, round_, seeds = self.texts["change"], self._round(), int(self.texts["seeds"])
        without = () if self.texts["without"] == NOTHING else (self.texts["without"],)
        further = self._further_changes()
        if key == NOTHING:
            return [WhatIfRequest((), -1, without, seeds)]
        values = [text.strip() for text in self.texts["to"].split(",") if text.strip()]
        for text in values or [""]:
            parse(key, text)
        if round_ is None:
            raise ConfigError(self._acts())
        if round_ >= 0 and without:
            raise ConfigError(
                f"{documented_key(key)} would change from round {round_:,} on, but {without[0]} is left out of the "
                "whole run; ask for one of both, or let the change act from the start"
            )
        return [WhatIfRequest(((key, text), *further), round_, without, seeds) for text in values]

    def _further_changes(self) -> list[tuple[str, str]]:
        """Return the keys and values of the field "with". Raises ConfigError: one is invalid."""
        try:
            changes = assignments(self.texts["with"])
        except ConfigError as error:
            raise ConfigError(str(error), key="with") from error
        if changes and self.texts["change"] in (NOTHING, *changes):
            raise ConfigError("choose one setting under change, and only the others here", key="with")
        return list(changes.items())

    def _answer(self, fork: WhatIfJob) -> str:
        folders, parent = self._session.site.folders, self._session.address.run
        try:
            comparison = compare(self._recording.tape, *fork.runs())
        except (ConfigError, TapeError, OSError) as error:
            return f"✕ {error}"
        names = names_of(comparison, [parent, *map(folders.name, fork.runs())])
        headline, caveats = verdict(comparison, names), named_caveats(comparison, names)
        drawn = open_tape(fork.runs()[0])
        self._lines[fork] = what_if_line(drawn, _title(fork.question), headline, caveats)
        return style.verdict_html(headline, caveats, "")

    def _line(self, fork: WhatIfJob) -> WhatIfLine:
        """Return the line of a question: before its answer only the progress, or why it failed."""
        if fork in self._lines:
            return self._lines[fork]
        verdict = fork.answer or f"Computing: {fork.state} …"
        return {"name": _title(fork.question), "verdict": verdict, "caveats": []}

    def _poll_jobs(self, shown: str | None = None) -> None:
        """Show all answers, until the last one is there."""
        finished = all(fork.answer for fork in self.asked)  # first: an answer may arrive while the rows are made
        self.on_lines(list({line["name"]: line for line in map(self._line, self.asked)}.values()), shown)
        rows = [(fork.question.name, table_cell(fork.state, "long"), self._draw_button(fork)) for fork in self.asked]
        self._results.object = html('<div role="status">{}</div>{}', data_table((), rows), self._beside())
        if self._callback is not None and finished:
            self._callback.stop()
            self._callback = None

    def _draw_button(self, fork: WhatIfJob) -> str:
        title = _title(fork.question)
        return style.do("draw", "draw", f"draw in the timeline: {title}", name=title) if fork in self._lines else ""

    def _beside(self) -> str:
        folders = self._session.site.folders
        done = [path for fork in self.asked if fork.over and not fork.error for path in fork.runs()]
        names = [folders.name(path) for path in done][-RUNS_MAX + 1 :]
        if not names:
            return ""
        if self._session.embedded:
            runs = ", ".join(repr(os.path.relpath(path)) for path in done[-RUNS_MAX + 1 :])
            return html("<p>In a cell: <code>wb.compare(tape, {})</code></p>", runs)
        link = self._session.link(COMPARE, self._session.address.run, others=tuple(names))
        return html('<p><a href="{}">Compare with the run</a></p>', link)
