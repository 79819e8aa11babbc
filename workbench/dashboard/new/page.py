"""Page "new experiment": a question, and a form from the declarations of the settings, for one run or a sweep."""

import base64
from asyncio import wrap_future
from pathlib import Path
from typing import Any

import panel as pn
import param

from workbench.config import PRESETS, RunConfig, preset
from workbench.config.aliases import with_known_keys
from workbench.config.capabilities import opens_corpus, sets_length, steps_in_process
from workbench.config.combinations import ALWAYS
from workbench.config.keys import SETTINGS, flatten
from workbench.config.length import RunLength
from workbench.config.length.text import limit_texts
from workbench.config.methods import method_of
from workbench.config.script_trust import describe_command
from workbench.config.settings_text import describe_settings
from workbench.dashboard.components import style
from workbench.dashboard.components.fault_form import FaultForm, number_of
from workbench.dashboard.components.fields import Fields
from workbench.dashboard.components.widgets import Browser, Component
from workbench.dashboard.new.experiment import (
    REPLACED,
    VARY,
    Experiment,
    find_unused_fields,
    form_of,
    read,
    values_text,
    with_shown,
)
from workbench.dashboard.new.paper_studies import (
    FIELDS,
    PAPER_QUESTION,
    TEXTS,
    PaperExperiment,
    paper_preview_html,
    read_paper_form,
)
from workbench.dashboard.new.questions import QUESTIONS, Question
from workbench.dashboard.session import Session
from workbench.dashboard.site import SWEEP, refuse_code
from workbench.dashboard.start.run_list import pace_like
from workbench.dashboard.urls import STUDY
from workbench.datasets import check_text, open_text
from workbench.errors import ConfigError
from workbench.faults.kinds import SYNCER_KINDS
from workbench.host.cores import usable_cores
from workbench.sweeps.conditions import conditions_of
from workbench.sweeps.duration import duration_s
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.spec import QUESTION, read_sweep, spec_toml
from workbench.tape.newer_release import read_config_file
from workbench.tape.run_folder import RunFolder
from workbench.utils import formatting
from workbench.utils.files import read_text
from workbench.views.markup import html, join

LENGTH_S = 60.0
"""Least length of the timeline of faults [s]."""
OFFERED = {**QUESTIONS, "paper": PAPER_QUESTION}
"""Buttons of the page, by the name that each sends."""


class Upload(Component):
    """A button that sends a file in parts: ``{"name", "size", "at", "data"}``; ``status`` stands beside it."""

    scripts = ("make", "upload")
    status = param.String(default="")


class Timeline(Component):
    """Faults over time, a row for each learner; its messages are ``{"add": learner, "at_s": …}`` and ``{"remove": n}``.

    faults: ``learner``, ``at_s``, ``for_s``, ``name``, ``description``
    length: of the time shown [s]
    """

    scripts = ("make", "timeline")
    faults = param.List(default=[])
    learners = param.Integer(default=4)
    length = param.Number(default=LENGTH_S)


def make(session: Session) -> Any:
    """Return the page; its address may name a run whose settings fill the form, or a sweep."""
    if not session.may_control:
        note = style.banner("View only.", "To start runs, open the other link that workbench serve printed.")
        return style.page(session.header("new experiment"), note, Browser())
    return _NewExperimentView(session).layout()


class _NewExperimentView:
    def __init__(self, session: Session) -> None:
        self.session = session
        self.browser = Browser()
        self._document: Any = pn.state.curdoc
        self.browser.on_message = self._on_message
        self.form = Fields(action="start", primary=True, more="all settings")
        self.form.on_message = self._typed
        self.upload = Upload(margin=(8, 0))
        self.upload.on_message = self._take
        self.fault_form = FaultForm(range(4), lambda _: self._add_fault(self.fault_form.at_s), at_s="10")
        self.timeline = Timeline(margin=(8, 0, 0, 0))
        self.timeline.on_message = self._on_timeline_message
        self.preview = style.pane("")
        self.questions = style.pane("")
        faults = html(t'<h2>Faults</h2><p class="quiet">Click a row to add one, or type. They apply to all runs.</p>')
        self.fault_card = style.card(faults, self.fault_form.panel(), self.timeline)
        self.question: Question | None = None
        self.answer = style.pane("", visible=False)
        self.begun: dict[str, str] = {}
        self.faults: list[dict[str, Any]] = []
        self.base = self._begin()
        self.texts = dict[str, str]()
        self.experiment: Experiment | None = None
        self.study: PaperExperiment | None = None
        self._is_starting = False
        self._similar_run: tuple[Path, float] | None = None

    def _begin(self) -> RunConfig:
        """Return the settings that the form opens with: of the address's sweep or run, else of the first question."""
        name = self.session.address.run
        site = self.session.site
        if name in site.all_swept():
            asked = read_sweep(site.swept(name) / SWEEP)
            if not site.trusts_sweep(site.swept(name)):
                refuse_code(asked.code)
            varied = with_known_keys(asked.settings, SETTINGS)
            for field, (key, values) in zip(VARY, varied.items(), strict=False):
                self.begun |= {field: key, f"values of {field}": values_text(key, values)}
            self.begun["seeds"] = str(asked.seeds or 1)
            self.faults = conditions_of(asked.conditions).fault_tables
            # Not with a swept method, whose settings would then be fixed for the other methods too.
            settings = {key: values for key, values in asked.settings.items() if key != "method"}
            plan = plan_sweep(settings, seeds=1, **asked.fixed)
            return (plan.unequal or plan).cells[0].config  # the length that the sweep chose is no setting of the form
        if name:
            return read_config_file(RunFolder(site.folders.path(name)))
        self.question = next(iter(QUESTIONS.values()))
        self.begun = dict(self.question.texts)
        return self.question.config

    def layout(self) -> Any:
        self._fill()
        name = self.session.address.run
        site = self.session.site
        links = []
        if name in site.all_swept():
            links.append(("its results", self.session.link(STUDY, site.folders.name(site.swept(name)))))
        left = style.column(style.card(html(t"<h2>Settings</h2>"), self.form, self.upload), self.fault_card, share=6)
        right = style.column(self.answer, style.card(self.preview), share=5)
        if name:
            origin = f"based on {name}"
            header = self.session.header("new experiment", origin, *links)
        else:  # the questions are the page's heading
            header = self.session.header()
        return style.page(header, self.questions, style.beside(left, right), self.browser)

    def _fill(self) -> None:
        fields, values = form_of(self.base)
        values |= self.begun
        if self.question is not None:
            fields = with_shown(fields, self.question.shown)
        self.questions.object = questions_html(self.question)
        is_ready_made = self.question is not None and self.question.is_sweep
        self.fault_card.visible = bool(self.faults) or not is_ready_made
        self.upload.visible = not is_ready_made and opens_corpus(self.base)
        self.texts = dict(values)
        self.form.param.update(values=values, fields=fields)
        self._draw()

    def _offer_studies(self) -> None:
        self.experiment = None
        self.texts = dict(TEXTS)
        self.questions.object = questions_html(self.question)
        self.fault_card.visible = self.upload.visible = False
        self.form.param.update(values=dict(TEXTS), fields=FIELDS, notes={}, hidden=[])
        self._check_study()

    def _check_study(self) -> None:
        self.study, self.form.problems = read_paper_form(self.texts)
        if self.study is not None:
            self.form.action = f"start {formatting.plural(len(self.study.plan.cells), 'run')}"
            self.preview.object = paper_preview_html(self.study)

    def _typed(self, message: dict[str, Any]) -> None:
        texts = {}
        for key, text in dict(message.get("values", {})).items():
            if key in self.texts:
                texts[key] = str(text)
        if self.question is PAPER_QUESTION:
            self.texts.update(texts)
            self._check_study()
            if message.get("go") and self.study is not None and not self._is_starting:
                self._document.add_next_tick_callback(self._start)
            return
        chosen = texts.get("preset", "")
        if chosen != self.texts["preset"] and chosen in PRESETS:
            self.base = preset(chosen)  # of the built-in trainer, also after the run of a script
            self.begun = {}
            if self.question is not None and self.question.is_sweep:
                self.begun = dict(self.question.texts)
                self.base = self.question.apply_to(chosen)
            self._fill()
            return
        self.texts.update(texts)
        self._check()
        if message.get("go") and self.experiment is not None and not self.form.problems and not self._is_starting:
            self._document.add_next_tick_callback(self._start)

    def _check(self) -> None:
        self.experiment, problems = read(self.texts, self.base)
        if self.experiment is not None:
            self.experiment = self.experiment._replace(faults=tuple(self.faults))
            try:
                self.experiment.plan()
            except ConfigError as error:
                problems = {"learners": str(error)}
            self.timeline.learners = min(self.experiment.config.learners, 64)
            self.fault_form.offer(range(self.timeline.learners))
            self.form.action = f"start {formatting.plural(self.experiment.runs, 'run')}"
            self.preview.object = preview_html(self.experiment, self._similar_run)
            self._document.add_next_tick_callback(self._estimate_duration)
        self.form.problems = problems
        self._mark_unused_fields()

    def _mark_unused_fields(self) -> None:
        """Say why a field has no effect, and hide it unless it holds a value that the user or the run has given."""
        unused = find_unused_fields(self.texts, self.base, self.experiment)
        notes = dict(unused)
        given = {key for key, text in self.texts.items() if text != self.form.values[key]}
        if self.experiment is not None:
            given |= self.experiment.changed.keys() - self.experiment.varied.keys()
            notes = self.experiment.overridden(self.texts) | unused
            for name in VARY:
                if unused.get(self.texts[name], REPLACED) != REPLACED:  # the swept setting itself has no effect
                    notes[name] = unused[self.texts[name]]
        self.form.param.update(notes=notes, hidden=[key for key in unused if key not in given])

    async def _estimate_duration(self) -> None:
        """Say how long the run will take, if another was like it."""
        asked = self.experiment
        site = self.session.site
        if asked is None or asked.is_sweep:
            return
        paths = map(site.folders.path, await wrap_future(site.tape_pool.submit(site.folders.names)))
        self._similar_run = await wrap_future(site.tape_pool.submit(pace_like, asked.config, paths))
        if asked is self.experiment and (content := preview_html(asked, self._similar_run)) != self.preview.object:
            self.preview.object = content

    def _on_message(self, message: dict[str, Any]) -> None:
        if message.get("do") == "ask" and (question := OFFERED.get(str(message.get("name")))):
            self.question = question
            self.base = question.config
            self.begun = dict(question.texts)
            self.faults = list(question.faults)
            self.study = None
            if question is PAPER_QUESTION:
                self._offer_studies()
            else:
                self._fill()
            self.form.again += 1
        if message.get("do") == "copy" and (asked := self.study or self.experiment) is not None:
            if message.get("which") == "command":
                self.browser.offer_text("Code", asked.command())
            else:
                self.browser.offer_text("Code", asked.python())

    def _take(self, message: dict[str, Any]) -> None:
        """Receive a part of a file; after the last one, put its path into the form if it is text."""
        name = str(message.get("name", ""))
        at = int(message.get("at", 0))
        size = int(message.get("size", 0))
        try:
            data = base64.b64decode(str(message.get("data", "")), validate=True)
            path = self.session.site.take_corpus(name, at, data)
            if at + len(data) < size:
                self.upload.status = f"{name}: {(at + len(data)) / size:.0%}"
                return
            base = self.base
            if self.experiment is not None:
                base = self.experiment.config
            config = base.set({"data.path": str(path)})
            corpus = open_text(config.data)
            check_text(corpus, config)
        except (ConfigError, OSError, ValueError) as error:
            self.upload.status = f"{name} is not accepted: {error}"
            return
        self.upload.status = f"{name}: {corpus.describe()}"
        self.texts["data.path"] = str(path)
        self.form.values = {**self.form.values, "data.path": str(path)}
        self._check()

    def _on_timeline_message(self, message: dict[str, Any]) -> None:
        if "add" in message:
            self.fault_form.choose(int(message["add"]))
            self._add_fault(f"{float(message['at_s']):.1f}")
        elif 0 <= int(message.get("remove", -1)) < len(self.faults):
            del self.faults[int(message["remove"])]
            self._draw()

    def _add_fault(self, at_s: str) -> None:
        try:
            table = dict(self.fault_form.asked().request["fault"]) | {"at_s": number_of("at_s", at_s or "0")}
            if table["kind"] in SYNCER_KINDS:
                table.pop("learner")
            if self.experiment is not None:
                Experiment(self.experiment.config, {}, faults=(table,)).plan()
        except ConfigError as error:
            self.fault_form.refuse(error)
            return
        self.faults.append(table)
        self._draw()

    def _draw(self) -> None:
        rows = []
        for table in self.faults:
            for_s = float(table.get("down_s", table.get("for_s", 0.0)) or 0.0)
            place = {"learner": table.get("learner", 0), "at_s": table.get("at_s", 0.0), "for_s": for_s}
            rows.append({**place, "name": table["kind"], "description": describe_settings(table)})
        ends_s = [row["at_s"] + row["for_s"] for row in rows]
        length_s = max(LENGTH_S, 1.2 * max(ends_s, default=0.0))
        self.timeline.param.update(length=length_s, faults=rows)
        self._check()

    def _format_sweep_file(self, experiment: Experiment | PaperExperiment) -> str:
        """Return the text of the sweep, which names the question while the form still varies what that asks about."""
        if isinstance(experiment, PaperExperiment):
            return spec_toml(experiment.plan.spec)
        site = self.session.site
        question = self.question
        if question is not None and question.is_sweep and self.texts["vary"] == question.texts["vary"]:
            return f"{QUESTION}{question.title}\n{experiment.sweep}"
        if (name := self.session.address.run) in site.all_swept():
            before = read_text(site.swept(name) / SWEEP, "the sweep")
            if before.startswith(QUESTION) and before.partition("\n")[2] == experiment.sweep:
                return before  # the same file continues the sweep
        return experiment.sweep

    async def _start(self) -> None:
        """Start the run and go to its page, or start the sweep and go to its study."""
        asked = self.study or self.experiment
        site = self.session.site
        assert asked is not None
        self._is_starting = True
        self.answer.visible = False
        name = self.texts["name"].strip()
        try:
            if isinstance(asked, PaperExperiment):  # before the study's page, which opens the corpus
                await wrap_future(site.command_pool.submit(asked.plan.prepare_corpus))
            else:  # a sweep's file has placeholders for the keys that a cloned run of an earlier release has stored
                asked.hand_over_keys()
            if isinstance(asked, PaperExperiment) or asked.is_sweep:
                folder = await wrap_future(site.command_pool.submit(site.sweep, self._format_sweep_file(asked), name))
                self.browser.go(self.session.link(STUDY, site.folders.name(folder)))
                return
            style.show_banner(self.answer, "The run is starting.")
            stem = f"{method_of(flatten(asked.config)) or 'run'}-{asked.config.learners}-learners"
            given = asked.config, stem, asked.plan(), None, name
            await self.session.start(self.browser, self.answer, site.launch, *given)
        except (ConfigError, OSError) as error:
            style.show_banner(self.answer, str(error), bad=True)
        finally:
            self._is_starting = False


def preview_html(experiment: Experiment, like: tuple[Path, float] | None = None) -> str:
    """Return what an experiment will do on this machine, and the same as code.

    ``like`` is a run that merged at the same pace, and its merges a second.
    """
    config = experiment.config
    cores = usable_cores()
    varies_length = any(key == "rounds" or key.startswith("until.") for key in experiment.varied)
    length = None if varies_length else RunLength.of(config)
    cost = _describe_cost(experiment, length, cores)
    codes = {"command": experiment.command(), "python": experiment.python()}
    rows = style.copied_html(codes, ("command", "in a terminal"), ("python", "in Python"))
    estimate = _describe_duration(experiment, length, cores, like)
    return html(
        t'<h2>What it will do</h2><p class="answer">{estimate}</p><p>{cost} It keeps running if you close this page.'
        t"</p><details><summary>equivalent code</summary>{rows}</details>"
    )


def _describe_cost(experiment: Experiment, length: RunLength | None, cores: int) -> str:
    """Return a sentence on the runs, and on the processes that they need."""
    config = experiment.config
    each = _describe_length(config, length)
    if experiment.is_sweep:
        ways = "in virtual time, so machine load does not affect the results"
        return f"{experiment.runs} runs of {each}, {min(cores, experiment.runs)} at a time, {ways}."

    processes = formatting.plural(config.learners, "learner process", "learner processes")
    cost = f"One run of {each}, with {processes} on {formatting.plural(cores, 'core')}"
    if config.learners > cores and not config.machine.min_step_s:  # paced learners mostly sleep
        cost += f", of which {config.learners - cores} wait for a core"
    return f"{cost}."


def _describe_duration(
    experiment: Experiment, length: RunLength | None, cores: int, like: tuple[Path, float] | None
) -> str:
    """Return a sentence on the time that it takes: by its limit, else by the pace of a run, else by its arithmetic."""
    if length is not None and length.is_endless:
        return "It runs until you stop it, and its tape keeps growing."

    if length is not None and not experiment.is_sweep:
        if length.seconds:
            if len(limit_texts(length)) == 1:
                return f"About {formatting.about(length.seconds)}."
            return f"At most {formatting.about(length.seconds)}."
        if like and length.rounds and not length.has_budget:
            similar_run, merges_per_s = like
            return f"About {formatting.about(length.rounds / merges_per_s)}, at the speed of {similar_run.name}."

    seconds = duration_s(experiment.configs(), experiment.seeds, cores, experiment.is_sweep)
    if not seconds:
        return "No time estimate for these settings."
    rounded_s = float(f"{seconds:.1g}")
    return f"Roughly {formatting.about(rounded_s)} on this machine's CPU, if it is idle."


def _describe_length(config: RunConfig, length: RunLength | None) -> str:
    """Return the words that follow "One run of"; ``length`` is None if it differs between the runs of a sweep."""
    if length is None:
        text = "different lengths"
    elif not (limits := list(limit_texts(length).values())):
        text = "unlimited length" if sets_length(config) else "its own length"
    elif len(limits) > 1:
        text = f"{' or '.join(limits)}, whichever comes first"
    elif length.rounds and config.trigger != ALWAYS:
        text = f"at most {limits[0]}"
    else:
        text = limits[0]

    if not steps_in_process(config):  # the user must see what the button executes
        text += f" by the script {describe_command(config.script)}"
    return text


def questions_html(chosen: Question | None) -> str:
    """Return a button for each question."""
    buttons = []
    for name, question in OFFERED.items():
        pressed = "true" if question is chosen else "false"
        button = html(
            t'<button type="button" class="question" data-do="ask" data-name="{name}" aria-pressed="{pressed}">'
            t"<b>{question.title}</b><span>{question.about}</span></button>"
        )
        buttons.append(button)
    return html(t'<h1>What do you want to know?</h1><div class="questions">{join(buttons)}</div>')
