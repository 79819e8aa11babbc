// "What if not?": the track of what a fault or a change cost.
const BAND_ALPHA = 0.22, BAND_ROOM = 2.5;  // a band may stretch the scale to this multiple of the largest mean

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
  if (last < 1) return note("Computing the first points.");
  if (band.t.at(-1) < view[0] || band.t[0] > view[1]) return note(`Outside this view: from ${secondsText(band.t[0], 0)} to ${secondsText(band.t.at(-1), 0)}.`);
  const [low, high] = costRange(subject.effect), y = cost => track.bottom - 7 - (track.height - 27) * (cost - low) / (high - low);
  for (const tick of roundTicks(low, high, track.height > 100 ? 4 : 3)) {
    paint.box(paint.left, Math.round(y(tick)), paint.right - paint.left, 1, tick ? palette.grid : palette.quiet, tick ? 0.7 : 1);
    paint.text(costText(tick, 3), paint.left - 4, y(tick), palette.quiet, { size: 10, align: "right" });
  }
  paint.clipped(track.top + 1, track.height - 1, () => drawCostBand(paint, band, y, palette.whatIf));
  const x = Math.max(paint.x(band.t[0]) - paint.measure("↓ better with it") - 10, paint.left + 6);
  paint.text("↑ worse with it", x, y(0) - 9, palette.quiet, { halo: palette.ground });
  paint.text("↓ better with it", x, y(0) + 10, palette.quiet, { halo: palette.ground });
  const meanLabel = subject.name.length > 16 ? "effect on the loss" : `effect of ${subject.name} on the loss`;
  const levelPercent = Number((100 * (subject.effect.level ?? 0.95)).toPrecision(4));
  drawKey(paint, palette, track, [
    [meanLabel, palette.whatIf, { width: 2 }],
    [`${levelPercent} % interval`, palette.whatIf, { width: 9, alpha: BAND_ALPHA }],
  ]);
};
