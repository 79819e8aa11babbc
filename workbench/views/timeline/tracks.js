// The overview, the axis, and the tracks above the lanes. A scene is all that one frame shows.
const OVERVIEW_HEIGHT = 36;
const GAP_SHARE = 0.2;  // of the view: evaluations that lie further apart have a gap between them

const valueRange = (lines, view) => {
  let low = Infinity, high = -Infinity;
  for (const line of lines) {
    for (const at of indicesIn(line.t, view)) {
      if (line.y[at] === null) continue;
      const inside = line.t[at] >= view[0] && line.t[at] <= view[1];
      const value = inside ? line.y[at] : interpolate(line.t, line.y.map(y => y ?? line.y[at]), clamp(line.t[at], ...view));
      low = Math.min(low, value); high = Math.max(high, value);
    }
  }
  return low <= high ? [low, high > low ? high : low + Math.max(1e-3, Math.abs(low) * 1e-3)] : null;
};

const pointsOf = (paint, line, y) =>
  indicesIn(line.t, paint.view).map(at => line.y[at] === null ? null : [paint.x(line.t[at]), y(line.y[at])]);

// Each value holds until the next one, and the last until `end`.
const stairsOf = (paint, times, values, y, end) => indicesIn(times, paint.view).flatMap(at =>
  (values[at] ?? null) === null ? [null] : [[paint.x(times[at]), y(values[at])], [paint.x(times[at + 1] ?? end), y(values[at])]]);

const drawOverview = (canvas, { data, palette, view, cursor_s, selection }) => {
  const paint = painterOf(canvas, OVERVIEW_HEIGHT, data.span, 1, 1), range = valueRange([data.overview], data.span);
  for (const fault of data.faults) {
    const x = paint.x(fault.start);
    paint.box(x, 0, Math.max(paint.x(faultEnd(fault, data)) - x, 1.5), OVERVIEW_HEIGHT, palette.fault, 0.16);
  }
  for (const change of data.changes) paint.box(paint.x(change.t), 0, 1, OVERVIEW_HEIGHT, palette.quiet);
  if (range) {
    const y = value => OVERVIEW_HEIGHT - 5 - (OVERVIEW_HEIGHT - 10) * (value - range[0]) / (range[1] - range[0]);
    paint.line(pointsOf(paint, data.overview, y), palette.quiet, { width: 1.25 });
  }
  if (selection) paint.box(paint.x(selection[0]), 0, (selection[1] - selection[0]) * paint.scale, OVERVIEW_HEIGHT, palette.lines[0], 0.18);
  const [from, to] = view.map(paint.x);
  if (to - from < paint.right - paint.left - 1) {
    paint.box(0, 0, from, OVERVIEW_HEIGHT, palette.ground, 0.55);
    paint.box(to, 0, paint.width - to, OVERVIEW_HEIGHT, palette.ground, 0.55);
    paint.line([[from, 1], [to, 1], [to, OVERVIEW_HEIGHT - 1], [from, OVERVIEW_HEIGHT - 1], [from, 1]], palette.lines[0], { width: 1.5 });
  }
  paint.box(paint.x(cursor_s) - 1, 0, 2, OVERVIEW_HEIGHT, palette.text);
  paint.dot(clamp(paint.x(cursor_s), 6, paint.width - 6), OVERVIEW_HEIGHT / 2, 6, palette.text);
};

// Ticks at round times, or at round values of another quantity that rises with time.
const drawAxis = (paint, { palette, layout, view, axis, cursor_s }) => {
  const most = Math.max(Math.floor((paint.right - paint.left) / 90), 2);
  const ticks = axis
    ? roundTicks(...view.map(time => interpolate(axis.t, axis.y, time)), most)
      .map(value => [interpolate(axis.y, axis.t, value), numberText(value, 2)])
    : roundTicks(...view, most).map(time => [time, numberText(time, 6) + " s"]);
  paint.text(axis ? axis.name : "time", 12, AXIS_HEIGHT / 2, palette.quiet);
  for (const [time, text] of ticks) {
    const x = Math.round(paint.x(time)), half = paint.measure(text) / 2;
    paint.box(x, AXIS_HEIGHT - 4, 1, layout.height - AXIS_HEIGHT, palette.grid, 0.7);
    const covered = Math.abs(x - paint.x(cursor_s)) < half + 34 || x + half > paint.width;
    if (!covered && (!axis || x - half > paint.left)) paint.text(text, x, AXIS_HEIGHT / 2, palette.quiet, { align: "center" });
  }
};

// The name of a track, with its value at the cursor below it, and the time of that value.
const drawLabel = (paint, palette, track, name, value, date = "") => {
  paint.box(0, track.top, paint.width, 1, palette.grid);
  paint.text(name, 12, track.top + 17, palette.text, { size: 12, weight: 600 });
  paint.text(value, 12, track.top + 35, palette.quiet, { size: 12 });
  paint.text(date, 12, track.top + 50, palette.quiet, { size: 10 });
};

// Names of a track's lines in its upper right corner.
const drawKey = (paint, palette, track, entries) => {
  let x = paint.right - 6;
  for (const [name, colour, options] of entries.reverse()) {
    const text = name.length > 40 ? name.slice(0, 39) + "…" : name;
    paint.text(text, x, track.top + 11, palette.quiet, { align: "right", halo: palette.ground });
    x -= paint.measure(text) + 6;
    paint.line([[x - 16, track.top + 11], [x, track.top + 11]], colour, options);
    x -= 30;
  }
};

// The measured point nearest to a time, with its own time in words; null before a line begins.
const readingAt = (line, time) => {
  const before = lastUpTo(line.t, time), at = line.t[before + 1] - time < time - line.t[before] ? before + 1 : before;
  return (line.y[at] ?? null) === null ? null : { t: line.t[at], value: line.y[at], date: "at " + secondsText(line.t[at], line.t[at] < 100 ? 1 : 0) };
};

// Evaluations are joined by a solid line only where they lie close. Elsewhere nothing is known, and the line is dotted.
const drawEvaluations = (paint, points, colour) => {
  const isClose = at => points[at] && points[at - 1] && points[at][0] - points[at - 1][0] <= GAP_SHARE * (paint.right - paint.left);
  paint.line(points, colour, { width: 1.5, dash: [2, 4] });
  paint.line(points.flatMap((point, at) => isClose(at) ? [point] : [null, point]), colour, { width: 2 });
  points.forEach((point, at) => point && (points.length < 60 || !isClose(at) || !isClose(at + 1)) && paint.dot(...point, 2.5, colour));
};

const drawLoss = (paint, { data, palette, layout, view, cursor_s, whatIf }) => {
  const track = layout.loss, validated = data.validation.t.length > 0;
  const main = validated ? data.validation : data.loss, other = whatIf?.[validated ? "validation" : "loss"];
  const reading = readingAt(main, cursor_s), range = valueRange([data.loss, data.validation, ...(other ? [other] : [])], view);
  const lossText = loss => Math.abs(loss) < 1e4 ? loss.toFixed(3) : loss.toExponential(1);
  drawLabel(paint, palette, track, "loss", reading ? lossText(reading.value) : "", reading?.date);
  if (!range) return paint.text("no loss recorded here", paint.left + 8, track.top + 17, palette.quiet);
  const y = loss => track.bottom - 8 - (track.height - 30) * (loss - range[0]) / (range[1] - range[0]);
  for (const tick of roundTicks(...range, 4)) {
    paint.box(paint.left, Math.round(y(tick)), paint.right - paint.left, 1, palette.grid, 0.7);
    paint.text(numberText(tick, 4), paint.left - 6, y(tick), palette.quiet, { size: 10, align: "right" });
  }
  const bold = { width: 2 }, dashed = { width: 2, dash: [6, 4] }, thin = validated ? { width: 1 } : bold;
  const trainingColour = validated ? palette.faint : palette.text;
  paint.clipped(track.top, track.height, () => {
    paint.line(pointsOf(paint, data.loss, y), trainingColour, thin);
    drawEvaluations(paint, pointsOf(paint, data.validation, y), palette.text);
    if (reading) paint.dot(paint.x(reading.t), y(reading.value), 6, palette.text + "40");
    if (other) paint.line(pointsOf(paint, other, y), palette.whatIf, dashed);
  });
  // The other run's line is read at the same time, so that the two numbers differ as the lines do.
  if (reading && other && reading.t <= other.t.at(-1) && !other.y.includes(null)) {
    paint.text(lossText(interpolate(other.t, other.y, reading.t)), 12, track.top + 67, palette.whatIf, { size: 12 });
  }
  drawKey(paint, palette, track, [
    ...(data.loss.t.length ? [["training", trainingColour, thin]] : []),
    ...(validated ? [["validation", palette.text, bold]] : []),
    ...(other ? [[whatIf.name, palette.whatIf, dashed]] : []),
  ]);
};

// From each skipped merge to the next merge, no learner was in one. Thinned data do not tell when the next one came.
const skippedSpans = ({ skipped, merges, window }) => {
  if (merges.group_t) return [];
  return skipped.map(time => [time, merges.t[lastUpTo(merges.t, time) + 1] ?? window[1]]).filter(([, to], at, spans) => to !== spans[at - 1]?.[1]);
};

const drawCount = (paint, { data, palette, layout, view, merge, whatIf }) => {
  const track = layout.count, { merges } = data, most = Math.max(data.learners.length, 1);
  const t = merges.group_t ?? merges.t, arrived = merges.count_mean ?? merges.count;
  const count = arrived.map((learners, at) => Math.max(learners - (merges.left_out?.[at].length ?? 0), 0));
  drawLabel(paint, palette, track, "in merges", merge.at < 0 ? "" : `${merge.count - merge.left_out.length} of ${merge.count + merge.missing.length}`);
  const floor = track.bottom - 1, y = learners => floor - (track.height - 10) * learners / most;
  paint.text(String(most), paint.left - 6, y(most) + 2, palette.quiet, { size: 10, align: "right" });
  paint.clipped(track.top, track.height, () => {
    for (const at of indicesIn(t, view)) {
      const x = Math.round(paint.x(t[at])), width = Math.round(paint.x(t[at + 1] ?? data.window[1])) - x;
      const possible = y(arrived[at] + (merges.missing_mean?.[at] ?? merges.missing[at]?.length ?? 0));
      paint.box(x, y(count[at]), width, floor - y(count[at]), palette.faint, 0.22);
      paint.box(x, possible, width, y(count[at]) - possible, palette.fault, 0.45);
    }
    paint.line(stairsOf(paint, t, count, y, data.window[1]), palette.quiet, { width: 1.25 });
    for (const [from, to] of skippedSpans(data)) {
      const x = paint.x(from), width = paint.x(to) - x;
      paint.box(x, y(most) - 1, width, floor - y(most) + 1, palette.ground);
      paint.box(x, y(most), width, floor - y(most), palette.fault, 0.45);
    }
    const other = whatIf?.count;
    if (other) paint.line(stairsOf(paint, other.t, other.y, y, other.t.at(-1)), palette.whatIf, { width: 2, dash: [6, 4] });
  });
};

// Beside each name, the share of the learner's tokens that were merged, above its state. A low lane has room for one.
const drawMergedShares = (paint, { data, palette, layout, merged_shares, shares_are_recent }) => {
  if (layout.heatMap) return;
  const shares = merged_shares ?? data.merged_shares ?? [], x = paint.left - 6, small = { size: 10, align: "right" };
  if (shares.length) {
    paint.text("merged", x, layout.lanes.get(SYNCER).bottom - 19, palette.quiet, small);
    paint.text(shares_are_recent ? "lately" : "overall", x, layout.lanes.get(SYNCER).bottom - 7, palette.quiet, small);
  }
  for (const { learner, note } of data.lanes) {
    const { top, height } = layout.lanes.get(learner), middle = top + height / 2;
    const hasShare = Number.isFinite(shares[learner]) && (!note || height >= 24), shift = hasShare && note ? 6 : 0;
    if (hasShare) paint.text(`${Math.round(100 * shares[learner])} %`, x, middle - shift + 1, palette.text, { size: 12, align: "right" });
    if (note) paint.text(note, x, middle + shift, palette.quiet, small);
  }
};

// At the end of a lane, the share of the learner's tokens that the merge rule left out. It is a part of the merged share.
const drawLeftOutShares = (paint, { data, palette, layout, left_out_shares, shares_are_recent }) => {
  const shares = left_out_shares ?? data.left_out_shares ?? [];
  for (const { learner } of layout.heatMap ? [] : data.lanes) {
    if (!(shares[learner] >= 0.005)) continue;
    const bar = barOf(layout.lanes.get(learner), false), middle = bar.top + bar.height / 2, height = clamp(bar.height - 2, 12, 16);
    const text = `${Math.round(100 * shares[learner])} % of its tokens left out by the rule${shares_are_recent ? " overall" : ""}`;
    const width = paint.measure(text, 11, 600) + 8;
    paint.box(paint.right - width - 4, middle - height / 2, width, height, palette.ground, 0.92);
    paint.text(text, paint.right - 8, middle + 0.5, palette.fault, { weight: 600, align: "right" });
  }
};

// What runs through all tracks behind them: faults and the selection.
const drawBands = (paint, { data, palette, layout, selection }) => paint.clipped(AXIS_HEIGHT, layout.height, () => {
  const height = layout.lanes.get(SYNCER).top - AXIS_HEIGHT;
  paint.context.beginPath();  // one path, so that faults which overlap are no darker
  for (const fault of data.faults) {
    paint.context.rect(paint.x(fault.start), AXIS_HEIGHT, paint.x(faultEnd(fault, data)) - paint.x(fault.start), height);
  }
  Object.assign(paint.context, { fillStyle: palette.fault, globalAlpha: 0.06 }).fill();
  if (selection) {
    const [from, to] = selection.map(paint.x);
    paint.box(from, AXIS_HEIGHT, to - from, layout.height, palette.lines[0], 0.13);
  }
});

// Changes of settings; a name is left out where it would cover the one after it.
const drawChanges = (paint, { data, palette, layout, view }) => paint.clipped(AXIS_HEIGHT, layout.height, () => {
  const taken = [Infinity, Infinity, Infinity];
  for (const change of data.changes.filter(({ t }) => t >= view[0] && t <= view[1]).reverse()) {
    const x = Math.round(paint.x(change.t)) + 0.5, width = paint.measure(change.name, 11, 600);
    paint.line([[x, AXIS_HEIGHT], [x, layout.height]], palette.quiet, { dash: [3, 3] });
    const left = x + 5 + width > paint.right ? x - 5 - width : x + 5, row = taken.findIndex(from => left + width + 8 < from);
    if (row < 0) continue;
    taken[row] = left;
    paint.text(change.name, left, AXIS_HEIGHT + 28 + 14 * row, palette.text, { weight: 600, halo: palette.ground });
  }
});

const drawCursor = (paint, { palette, layout, view, cursor_s, following }) => {
  if (cursor_s < view[0] - EPSILON_S || cursor_s > view[1] + EPSILON_S) return;
  const text = following ? "now" : secondsText(cursor_s, view[1] - view[0] < 2 ? 3 : 2);
  const x = paint.x(cursor_s), width = paint.measure(text, 11, 600) + 14;
  const left = clamp(x - width / 2, paint.left - 20, paint.width - width - 2);
  paint.box(x - 0.75, AXIS_HEIGHT - 5, 1.5, layout.height, palette.text);
  paint.context.beginPath();
  paint.context.roundRect(left, 4, width, 18, 9);
  paint.context.fill();
  paint.text(text, left + width / 2, 13.5, palette.ground, { weight: 600, align: "center" });
};

const drawTracks = (canvas, scene) => {
  const paint = painterOf(canvas, scene.layout.height, scene.view, GUTTER, RIGHT);
  paint.box(0, 0, paint.width, scene.layout.height, scene.palette.ground);  // a saved image has no page behind it
  const layers = [drawAxis, drawBands, drawLoss, drawEffect, drawLogged, drawStaleness, drawCount, drawSyncer, drawLanes, drawFaults, drawArrows];
  for (const draw of [...layers, drawMergedShares, drawLeftOutShares, drawChanges, drawCursor]) draw(paint, scene);
};
