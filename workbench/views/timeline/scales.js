// Numbers and geometry of a timeline: searches, ticks, and where each track lies.
const GUTTER = 112, RIGHT = 12, AXIS_HEIGHT = 26, SYNCER = -1, EPSILON_S = 2e-6;
const FONT = 'system-ui, -apple-system, "Segoe UI", sans-serif';

const clamp = (value, low, high) => Math.min(Math.max(value, low), high);

// Index of the last of the rising values that is at most `value`; -1 for none.
const lastUpTo = (values, value) => {
  let low = 0, high = values.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (values[middle] <= value + EPSILON_S) low = middle + 1; else high = middle;
  }
  return low - 1;
};

// Indices of the rising times in a view, with one more on each side.
const indicesIn = (times, [start, end]) => {
  const first = Math.max(lastUpTo(times, start), 0), last = Math.min(lastUpTo(times, end) + 1, times.length - 1);
  return Array.from({ length: Math.max(last - first + 1, 0) }, (_, offset) => first + offset);
};

const interpolate = (xs, ys, x) => {
  const at = clamp(lastUpTo(xs, x), 0, xs.length - 1), next = Math.min(at + 1, xs.length - 1);
  return xs[next] > xs[at] ? ys[at] + (ys[next] - ys[at]) * clamp((x - xs[at]) / (xs[next] - xs[at]), 0, 1) : ys[at];
};

const roundTicks = (low, high, most) => {
  if (!(high > low) || !Number.isFinite(high - low)) return [];
  const unit = 10 ** Math.floor(Math.log10((high - low) / most));
  const step = unit * [1, 2, 5, 10].find(factor => (high - low) / (factor * unit) <= most + 1e-9);
  const first = Math.ceil(low / step), count = Math.floor(high / step) - first + 1;
  return Array.from({ length: clamp(count, 0, most + 1) }, (_, at) => +((first + at) * step).toPrecision(12));
};

// `toLocaleString` would build a formatter for each number, which takes far longer than formatting it.
const NUMBER_FORMATS = new Map();
const formatNumber = (value, minimumFractionDigits, maximumFractionDigits) => {
  const key = `${minimumFractionDigits} ${maximumFractionDigits}`;
  if (!NUMBER_FORMATS.has(key)) NUMBER_FORMATS.set(key, new Intl.NumberFormat("en-US", { minimumFractionDigits, maximumFractionDigits }));
  return NUMBER_FORMATS.get(key).format(value);
};
const numberText = (value, decimals) => Math.abs(value) >= 1e9 ? value.toExponential(1) : formatNumber(value, 0, decimals);
const secondsText = (seconds, decimals = 2) => formatNumber(seconds, decimals, decimals) + " s";
const plural = (count, word) => `${numberText(count, 0)} ${word}${count === 1 ? "" : "s"}`;
const laneName = learner => learner === SYNCER ? "syncer" : "L" + learner;
const learnerColour = (palette, learner) => palette.lines[learner % palette.lines.length];

// The data with every optional track present, and the median length of a step.
const completed = data => {
  const none = { t: [], y: [] };
  const lengths = data.lanes.flatMap(({ start = [], end }) => start.map((time, at) => end[at] - time)).sort((a, b) => a - b);
  return {
    stepSeconds: lengths[lengths.length >> 1] ?? 0,
    window: data.span, overview: data.loss || none, loss: none, validation: none, skipped: [], faults: [], changes: [], effects: [], logged: [], ...data,
    merges: { number: [], t: [], count: [], event: [], opened: [], quorum: [], grace_end: [], missing: [], staleness: [], why: [], ...data.merges },
  };
};

// A fault lasts until its target is back in merges, and at least as long as it acts.
const faultEnd = (fault, data) => Math.max(fault.back ?? data.span[1], fault.end ?? data.span[1]);

// Top and height of each track and lane [pixels]. In a recording, the track of an effect takes its room from loss and lanes.
// `squeeze` takes each from its usual height (0) to its least (1).
const squeezedLayout = (state, squeeze) => {
  const { data, live } = state, effect = chosenOf(state)?.effect, hasEffect = effect?.band || effect?.is_open;
  const count = data.lanes.length, heatMap = count >= HEAT_MAP_FROM;
  const laneHeight = heatMap ? clamp(Math.floor(256 / count), 1, 12) : clamp(Math.floor((hasEffect && !live ? 140 : 208) / Math.max(count, 1)), 17, 52);
  const layout = { heatMap, lanes: new Map() };
  let top = AXIS_HEIGHT;
  const next = (usual, least) => {
    const height = Math.floor(usual - squeeze * Math.max(usual - least, 0));
    top += height;
    return { top: top - height, height, bottom: top };
  };
  Object.assign(layout, hasEffect ? { loss: next(108, 76), effect: next(116, 84) } : { loss: next(count > 8 ? 106 : 138, 76) });
  if (data.logged.length) layout.logged = next(96, 72);
  Object.assign(layout, { staleness: next(78, 58), count: next(48, 44) });
  layout.lanes.set(SYNCER, next(38, 30));
  for (const lane of data.lanes) layout.lanes.set(lane.learner, next(laneHeight, count > 4 ? 17 : 26));
  layout.height = top + 4;
  return layout;
};

// The layout that fits into `state.room` [pixels], as far as any does.
const layoutOf = state => {
  const usual = squeezedLayout(state, 0).height, least = squeezedLayout(state, 1).height;
  return squeezedLayout(state, clamp((usual - state.room) / (usual - least), 0, 1));
};

// Drawing on a canvas of a size in CSS pixels, with a time axis from `left` to `right`.
const painterOf = (canvas, height, view, left, rightMargin) => {
  const width = canvas.clientWidth, ratio = window.devicePixelRatio || 1, right = width - rightMargin;
  canvas.style.height = height + "px";
  canvas.width = Math.round(width * ratio);
  canvas.height = Math.round(height * ratio);
  const context = canvas.getContext("2d"), scale = (right - left) / (view[1] - view[0]);
  context.scale(ratio, ratio);
  context.textBaseline = "middle";
  context.lineJoin = "round";
  const paint = {
    context, width, left, right, scale, view,
    x: time => clamp(left + (time - view[0]) * scale, -1e5, 1e5),
    box(x, y, boxWidth, boxHeight, colour, alpha = 1) {
      context.globalAlpha = alpha; context.fillStyle = colour;
      context.fillRect(x, y, boxWidth, boxHeight);
      context.globalAlpha = 1;
    },
    line(points, colour, { width: lineWidth = 1, dash = [], alpha = 1 } = {}) {  // a null point is a gap
      context.beginPath();
      points.forEach((point, at) => point && (points[at - 1] ? context.lineTo(...point) : context.moveTo(...point)));
      Object.assign(context, { strokeStyle: colour, lineWidth, globalAlpha: alpha });
      context.setLineDash(dash); context.stroke(); context.setLineDash([]);
      context.globalAlpha = 1;
    },
    dot(x, y, radius, colour) {
      context.beginPath(); context.arc(x, y, radius, 0, 2 * Math.PI);
      context.fillStyle = colour; context.fill();
    },
    measure(text, size = 11, weight = 400) {
      context.font = `${weight} ${size}px ${FONT}`;
      return context.measureText(text).width;
    },
    text(text, x, y, colour, { size = 11, weight = 400, align = "left", halo = "" } = {}) {
      Object.assign(context, { font: `${weight} ${size}px ${FONT}`, textAlign: align, fillStyle: colour });
      if (halo) { context.strokeStyle = halo; context.lineWidth = 3; context.strokeText(text, x, y); }
      context.fillText(text, x, y);
    },
    clipped(top, clipHeight, draw, from = left, to = right) {
      context.save(); context.beginPath();
      context.rect(Math.max(from, left), top, Math.max(Math.min(to, right) - Math.max(from, left), 0), clipHeight);
      context.clip(); draw(); context.restore();
    },
  };
  return paint;
};
