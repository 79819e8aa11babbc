// "What if not?": the track of what a fault or a change cost, and its card beside it. All text is set as text.
const BAND_ALPHA = 0.22, BAND_ROOM = 2.5;  // a band may stretch the scale to this multiple of the largest mean
const SIMULTANEOUS_S = 0.1;  // the cursor hardly tells closer subjects apart, so a menu offers them
const INVITATION = "Fail a learner or change a setting, then ask here what that cost.";
const EXPLANATION = "To see what this did to the loss, train on from that moment with it and without.";

// All that can be asked about or has an answer, in order of time. What a server sends replaces what the data hold.
const subjectsOf = ({ data, effects, can_ask }) => {
  const answers = new Map([...data.effects, ...effects].map(effect => [effect.incident, effect]));
  const subjects = new Map([
    ...data.faults.map(fault => ({ ...fault, t: fault.start, until: faultEnd(fault, data) })), ...data.changes,
  ].filter(({ incident }) => incident && (can_ask || answers.has(incident))).map(subject => [subject.incident, { ...subject, happened: true }]));
  for (const [incident, effect] of answers) {
    if (subjects.has(incident)) subjects.get(incident).effect = effect;
    else if (effect.name) subjects.set(incident, { incident, name: effect.name, t: effect.band?.t[0] ?? effect.t, effect });
  }
  return [...subjects.values()].sort((a, b) => a.t - b.t);
};

// The one that is held; else a fault that lasts at the cursor on the chosen learner, or the last before the cursor.
// A fault that is over gives way to one that still lasts.
const subjectAtCursor = ({ subjects, subject, cursor_s, learner, live }) => {
  const past = subjects.filter(({ t }) => t <= cursor_s + EPSILON_S), lasting = live ? [] : past.filter(({ until }) => cursor_s <= until);
  const current = lasting.length ? past.filter(({ until = Infinity }) => cursor_s <= until) : past;
  return subjects.find(({ incident }) => incident === subject)
    ?? lasting.findLast(fault => learner >= 0 && fault.learner === learner) ?? current.at(-1) ?? subjects[0];
};

const costText = (cost, digits = 2) => cost ? (cost > 0 ? "+" : "−") + Number(Math.abs(cost).toPrecision(digits)) : "0";

// Zero, the mean and the band. That of two pairs is 13 standard errors wide, and is cut off so that it hides no mean.
const costRange = ({ band, pairs }) => {
  const known = values => values.filter(value => value !== null), means = known(band.mean);
  const limit = pairs < 3 ? BAND_ROOM * Math.max(...means.map(Math.abs)) : Infinity;
  const low = Math.max(Math.min(...means, ...known(band.low)), -limit), high = Math.min(Math.max(...means, ...known(band.high)), limit);
  const margin = (high - low) / 5 || 1e-3;  // both sides of zero keep room for their words
  return [Math.min(low, -margin), Math.max(high, margin)];
};

const drawCostBand = (paint, band, y, colour) => {
  paint.context.beginPath();
  for (let at = 1; at < band.t.length; at++) {
    if (band.low[at - 1] === null || band.low[at] === null) continue;
    const corners = [[at - 1, band.low], [at, band.low], [at, band.high], [at - 1, band.high]];
    corners.forEach(([point, edge], corner) => paint.context[corner ? "lineTo" : "moveTo"](paint.x(band.t[point]), y(edge[point])));
  }
  Object.assign(paint.context, { fillStyle: colour, globalAlpha: BAND_ALPHA }).fill();
  const points = pointsOf(paint, { t: band.t, y: band.mean }, y);
  paint.line(points, colour, { width: 2 });
  if (points.some(Boolean)) paint.dot(...points.findLast(Boolean), 3, colour);
};

const drawEffect = (paint, { palette, layout, view, cursor_s, subject }) => {
  const track = layout.effect, band = subject?.effect?.band;
  if (!track) return;
  const last = band ? band.mean.findLastIndex(cost => cost !== null) : 0;
  const note = text => paint.text(text, (paint.left + paint.right) / 2, track.top + track.height / 2, palette.quiet, { align: "center", size: 12 });
  const reading = last > 0 && readingAt({ t: band.t.slice(0, last + 1), y: band.mean }, cursor_s);
  drawLabel(paint, palette, track, "effect", reading ? costText(reading.value) : "", reading?.date);
  if (last < 1) return note(subject?.effect?.is_open ? "The first points are being computed." : "Not computed yet.");
  if (band.t.at(-1) < view[0] || band.t[0] > view[1]) return note(`Outside this view: from ${secondsText(band.t[0], 0)} to ${secondsText(band.t.at(-1), 0)}.`);
  const [low, high] = costRange(subject.effect), y = cost => track.bottom - 7 - (track.height - 27) * (cost - low) / (high - low);
  for (const tick of roundTicks(low, high, 4)) {
    paint.box(paint.left, Math.round(y(tick)), paint.right - paint.left, 1, tick ? palette.grid : palette.quiet, tick ? 0.7 : 1);
    paint.text(costText(tick, 3), paint.left - 4, y(tick), palette.quiet, { size: 10, align: "right" });
  }
  paint.clipped(track.top + 1, track.height - 1, () => drawCostBand(paint, band, y, palette.whatIf));
  const x = Math.max(paint.x(band.t[0]) - paint.measure("↓ better with it") - 10, paint.left + 6);
  paint.text("↑ worse with it", x, y(0) - 9, palette.quiet, { halo: palette.ground });
  paint.text("↓ better with it", x, y(0) + 10, palette.quiet, { halo: palette.ground });
  drawKey(paint, palette, track, [
    ["loss with it minus loss without", palette.whatIf, { width: 2 }], ["95 % interval", palette.whatIf, { width: 9, alpha: BAND_ALPHA }],
  ]);
};

const buildEffectCard = (parts, timeline) => {
  Object.assign(parts, {
    invitation: element("p", "tl-invitation"),
    subjectName: element("h3"), subjects: element("select"), finding: element("p", "tl-finding"), basis: element("div", "tl-basis"),
    progress: element("p", "tl-progress"), ask: buttonOf("", "", () => timeline.ask(parts.subject), "tl-ask"),
    cancel: buttonOf("Cancel", "cancel this question", () => timeline.cancel(parts.subject), "tl-ask"),
  });
  parts.subjects.setAttribute("aria-label", "effect of");
  parts.subjects.addEventListener("change", () => timeline.showSubject(parts.subjects.value));
  parts.finding.setAttribute("role", "status");
  // Asking and cancelling have different places, so that a double click does not cancel.
  const actions = element("div", "tl-actions", parts.ask, parts.progress, parts.cancel);
  return parts.effect = element("div", "tl-effect", parts.subjectName, parts.subjects, parts.invitation, parts.finding, parts.basis, actions);
};

const findingOf = sentence =>
  sentence.split(/((?:cost|gain(?:ed)?) [\d.]+ ± [\d.]+|no (?:clear )?difference)/).map((text, at) => at % 2 ? element("b", "", text) : text);

const basisOf = ({ pairs, caveats }) => {
  const basis = `${plural(pairs, "pair")} of runs`;
  if (!caveats.length) return [`${basis}, with it and without`];
  const lines = caveats.map(text => element("p", "", `${text.charAt(0).toUpperCase()}${text.slice(1)}.`));
  return [element("details", "", element("summary", "", `${basis}, ${plural(caveats.length, "caveat")}`), ...lines)];
};

const showEffectCard = (parts, { subjects, subject, can_ask, live }, fill) => {
  parts.subject = subject;
  parts.effect.hidden = !subject && !(live && can_ask);  // live, its place is kept: the buttons below must not move
  parts.effect.classList.toggle("tl-vacant", !subject);
  fill("invitation", [!subject, !subject?.effect, live], () => live && !subject?.effect ? [subject ? EXPLANATION : INVITATION] : []);
  if (!subject) return;
  const effect = subject.effect ?? {}, label = ({ name, t, happened }) => happened ? `${name} at ${secondsText(t, 1)}` : name;
  const simultaneous = subjects.filter(({ t }) => Math.abs(t - subject.t) < SIMULTANEOUS_S);
  parts.subjectName.hidden = simultaneous.length > 1;
  parts.subjectName.title = subjects.length > 1 ? "Move the cursor to another fault or change to see its effect." : "";
  parts.subjects.hidden = simultaneous.length < 2;
  fill("subjectName", label(subject), () => [label(subject)]);
  fill("subjects", simultaneous.map(each => each.incident), () => simultaneous.map(each => new Option(label(each), each.incident)));
  if (parts.subjects.value !== subject.incident) parts.subjects.value = subject.incident;
  fill("finding", effect.sentence, () => effect.sentence ? findingOf(effect.sentence) : []);
  fill("basis", [effect.pairs, effect.caveats, effect.is_open], () => effect.pairs && !effect.is_open ? basisOf(effect) : []);
  fill("progress", effect.status, () => effect.status ? [effect.status] : []);
  const question = effect.pairs ? effect.again : "What if not?";
  fill("ask", question, () => [question]);
  parts.ask.setAttribute("aria-label", parts.ask.title = `${question} Train again with and without it, and compare the losses`);
  parts.ask.hidden = !(can_ask && subject.happened && question) || Boolean(effect.is_open);
  parts.cancel.hidden = !(can_ask && effect.is_open);
  Object.assign(parts.effect.dataset, { pairs: effect.pairs ?? 0, open: Boolean(effect.is_open) });
};
