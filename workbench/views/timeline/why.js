// The column beside the tracks: why the merge at the cursor holds what it holds. All text is set as text.
const REASONS_SHOWN = 3, SHARES_SHOWN = 8, NAMES_SHOWN = 6;

const element = (tag, className = "", ...children) => {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
};

const buttonOf = (text, title, onClick, className = "") => {
  const button = element("button", className, text);
  Object.assign(button, { type: "button", title }).setAttribute("aria-label", title);
  button.addEventListener("click", onClick);
  return button;
};

const namesText = learners => {
  const names = learners.slice(0, NAMES_SHOWN).map(laneName);
  if (learners.length > NAMES_SHOWN) names.push(`${learners.length - NAMES_SHOWN} more`);
  return names.length > 1 ? `${names.slice(0, -1).join(", ")} and ${names.at(-1)}` : names[0];
};

// Whether data tell of a time. They also hold the last merge before their window.
const covers = ({ window: [start, end], merges }, time) =>
  (time >= start - EPSILON_S && time <= end + EPSILON_S) || Math.abs(merges.t[0] - time) <= EPSILON_S;

// The last merge up to the cursor. `focus` is what a server knows of this very place, also where the data are thinned.
const mergeAtCursor = (data, cursor_s, focus) => {
  const { merges } = data, covered = covers(data, clamp(cursor_s, ...data.span));
  if (focus?.merge) return { left_out: [], ...focus.merge, at: merges.number.indexOf(focus.merge.number) };
  const at = covered ? lastUpTo(merges.t, cursor_s) : -1;
  if (at < 0) return { at, covered, missing: [], left_out: [] };
  const missing = merges.missing[at] ?? [], left_out = merges.left_out?.[at] ?? [];
  return { at, number: merges.number[at], t: merges.t[at], count: merges.count[at], missing, left_out, why: merges.why[at] };
};

const reasonsOf = ({ data, merge, learner, palette }) => {
  const sentence = (text, colour) => {
    const paragraph = element("p", "tl-reason", text);
    paragraph.style.borderColor = colour;
    return paragraph;
  };
  if (merge.number === undefined) return [sentence(merge.covered ? "No merge yet." : "This part is not loaded.", palette.grid)];
  const number = numberText(merge.number, 0);
  const colourOf = learners => learners.length > 1 ? palette.quiet : learnerColour(palette, learners[0]);
  const { left_out } = merge, pronoun = left_out.length > 1 ? "them" : "it";
  const ofRule = left_out.length ? [sentence(`${namesText(left_out)} arrived in time, but the merge rule left ${pronoun} out.`, colourOf(left_out))] : [];
  if (!merge.missing.length && !merge.why?.lines.length && !ofRule.length) ofRule.push(sentence(`No learner missed merge ${number}.`, palette.grid));
  if (merge.why?.rule === "silent") ofRule.push(element("p", "tl-quiet", "The merge rule did not report whom it used."));
  if (!merge.missing.length && !merge.why?.lines.length) return ofRule;
  const lines = [...(merge.why?.lines ?? [])].sort((a, b) => b.learners.includes(learner) - a.learners.includes(learner)).slice(0, REASONS_SHOWN);
  const others = merge.missing.filter(absent => !lines.some(line => line.learners.includes(absent)));
  const shown = lines.map(({ text, learners }) => sentence(text, colourOf(learners)));
  if (others.length) shown.push(sentence(`${lines.length ? "Also without" : "Without"} ${namesText(others)}.`, palette.faint));
  if (data.why_unexplained) shown.push(element("p", "tl-quiet", `No explanation is available: ${data.why_unexplained}.`));
  return [...shown, ...ofRule];
};

const WEIGHT_HEADINGS = { reported: "Weights that the rule used", silent: "Weights given to the rule" };

// The weight of each contribution as a bar; of many learners only that of the chosen one.
const sharesOf = ({ merge, learner, palette }) => {
  const taken = merge.why?.taken ?? [], most = Math.max(...taken.map(row => row[1]), 1e-9);
  const rows = taken.length > SHARES_SHOWN ? taken.filter(row => row[0] === learner) : taken;
  const lines = rows.map(([contributor, weight, steps]) => {
    const bar = element("i");
    Object.assign(bar.style, { width: 100 * weight / most + "%", background: learnerColour(palette, contributor) });
    const percent = weight > 0 && weight < 0.005 ? "<1%" : Math.round(100 * weight) + "%";
    const work = steps >= 0 ? plural(steps, "local step") : "";
    const cells = [laneName(contributor), bar, percent, merge.left_out.includes(contributor) ? "left out" : work];
    return element("div", "tl-share", ...cells.map(cell => element("span", "", cell)));
  });
  return lines.length ? [element("h3", "", WEIGHT_HEADINGS[merge.why.rule] ?? "Weights in this merge"), ...lines] : [];
};

const answerOf = whatIf => [
  element("h3", "", "What if: " + whatIf.name),
  element("p", "tl-verdict", whatIf.verdict),
  ...whatIf.caveats.map(caveat => element("p", "tl-caveat", element("b", "", "Caveat: "), caveat)),
];

const legendOf = ({ data, palette, layout, cone }) => {
  const entry = (shape, colour, text) => {
    const sample = element("i", "tl-" + shape, shape === "cross" ? "✕" : "");
    sample.style.color = colour;
    return element("span", "", sample, text);
  };
  const colour = layout.heatMap ? palette.ramp[2] : palette.lines[0];
  const causal = [entry("box", colour, "steps in the cursor's past"), entry("box", palette.faint, "concurrent"), entry("pale", colour, "future")];
  const marks = [entry("dot", colour, "merged"), entry("cross", palette.fault, "missed")];
  if (data.lanes.some(lane => lane.dropped?.length)) marks.push(entry("ring", palette.fault, "dropped"));
  if (data.merges.left_out) marks.push(entry("dash", palette.fault, "left out by the rule"));
  return [
    ...(cone ? causal : [entry("box", colour, "steps")]),
    ...(layout.heatMap ? [entry("box", palette.fault, "missed a merge")] : marks),
    ...(data.skipped.length ? [entry("cross", palette.fault, "at the syncer: merge skipped")] : []),
    entry("frame", palette.quiet, "grace window"),
    ...(data.faults.length ? [entry("frame", palette.fault, "fault, until merged again")] : []),
    ...(data.thinned ? [element("span", "tl-thinned", `${data.thinned}.`)] : []),
  ];
};
