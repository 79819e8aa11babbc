// The staleness track: a dot for each merged contribution and a ring for each dropped one, in its learner's colour.
const STALENESS_KEY_HEIGHT = 22;
const MARK_ROUNDING_S = 1e-3;

const stalenessMarksIn = (lane, view) => ["merged", "dropped"].flatMap(outcome => {
  const { t, y, count } = lane.staleness[outcome];
  return indicesIn(t, view)
    .filter(at => t[at] >= view[0] - MARK_ROUNDING_S && t[at] <= view[1] + MARK_ROUNDING_S)
    .map(at => ({ time: t[at], versions: y[at], count: count?.[at] ?? 1, isDropped: outcome === "dropped" }));
});

// A learner's mean staleness in a view, in words and as a rank. Work that does not arrive ranks above any staleness.
const summarizeStaleness = (lane, { data, view }) => {
  const all = stalenessMarksIn(lane, view), marks = all.filter(mark => mark.versions !== null);
  const row = { learner: lane.learner, marks }, since_s = lane.staleness.absent_since;
  if (!all.length) return { ...row, rank: Number.MAX_VALUE, text: "no work arrived" };
  const nextMerge_s = data.merges.t[lastUpTo(data.merges.t, since_s) + 1];
  if (since_s !== null && nextMerge_s <= view[1]) return { ...row, rank: Number.MAX_VALUE, text: "no work since " + secondsText(since_s, 1) };
  if (!marks.length) return { ...row, rank: -1, text: "unknown" };
  const sum = term => marks.reduce((total, mark) => total + term(mark) * mark.count, 0);
  const mean = sum(mark => mark.versions) / sum(() => 1);
  return { ...row, rank: mean, text: mean.toFixed(2) };
};

const rankByStaleness = scene =>
  scene.data.lanes.filter(lane => lane.staleness).map(lane => summarizeStaleness(lane, scene)).sort((a, b) => b.rank - a.rank);

const drawStalenessMark = (paint, palette, x, y, colour, isDropped) => {
  paint.dot(x, y, isDropped ? 3.6 : 2.4, colour);
  if (isDropped) paint.dot(x, y, 2, palette.ground);
};

// The meaning of the marks on the right, and on the left as many learners as there is room for.
const drawStalenessKey = (paint, palette, track, ranked) => {
  const y = track.top + 11;
  let right = paint.right - 6;
  for (const outcome of ["dropped", "merged"]) {
    paint.text(outcome, right, y, palette.quiet, { align: "right" });
    right -= paint.measure(outcome) + 8;
    drawStalenessMark(paint, palette, right, y, palette.quiet, outcome === "dropped");
    right -= 14;
  }
  paint.text("mean in view", paint.left + 4, y, palette.quiet);
  let x = paint.left + paint.measure("mean in view") + 14;
  for (const { learner, text } of ranked) {
    const entry = `${laneName(learner)} ${text}`, width = paint.measure(entry) + 24;
    if (x + width > right) return paint.text("…", x - 6, y, palette.quiet);
    paint.box(x, y - 4, 8, 8, learnerColour(palette, learner));
    paint.text(entry, x + 12, y, palette.text);
    x += width;
  }
};

// Behind the marks, a bar for each merge reaches up to its stalest contribution, which thinned marks would hide.
const drawStaleness = (paint, scene) => {
  const { data, palette, layout, view, merge, learner: chosen } = scene;
  const track = layout.staleness, { t, staleness_max } = data.merges, shown = indicesIn(t, view);
  const highest = staleness_max ?? data.merges.staleness, value = highest[merge.at] ?? null;
  const reading = value === null ? [""] : [(value ? "≤ " : "") + plural(value, "version"), "in this merge"];
  drawLabel(paint, palette, track, "staleness", ...reading);
  const ranked = rankByStaleness(scene);
  const values = [...shown.map(at => highest[at] ?? 0), ...ranked.flatMap(row => row.marks.map(mark => mark.versions))];
  const most = Math.ceil(values.reduce((high, versions) => Math.max(high, versions), 1));
  const floor = track.bottom - 7, y = versions => floor - (track.height - STALENESS_KEY_HEIGHT - 11) * versions / most;
  for (const tick of [0, most]) paint.text(String(tick), paint.left - 6, y(tick), palette.quiet, { size: 10, align: "right" });
  paint.clipped(track.top, track.height, () => {
    for (const at of shown.filter(at => highest[at])) {
      paint.box(paint.x(t[at]) - 1, y(highest[at]), 2, floor - y(highest[at]), palette.faint, 0.5);
    }
    // Marks of equal staleness are fanned out a little, and those of the chosen learner lie on top.
    const order = [...ranked].sort((a, b) => (a.learner === chosen) - (b.learner === chosen) || a.learner - b.learner);
    for (const { learner, marks } of order) {
      const shift = 5 * ((learner + 0.5) / data.learners.length - 0.5), colour = learnerColour(palette, learner);
      for (const mark of marks) drawStalenessMark(paint, palette, paint.x(mark.time), y(mark.versions) + shift, colour, mark.isDropped);
    }
  });
  if (ranked.length) drawStalenessKey(paint, palette, track, ranked);
};
