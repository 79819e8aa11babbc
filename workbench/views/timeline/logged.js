// The track of one logged value, and the menu that chooses it. A server sends the line of the chosen one only.
const loggedOf = ({ data, logged }) => data.logged.find(line => line.name === logged) ?? data.logged[0];

const significantText = value =>
  value && (Math.abs(value) < 1e-3 || Math.abs(value) >= 1e6) ? value.toExponential(2) : String(+value.toPrecision(4));

const drawLogged = (paint, scene) => {
  const { palette, view, layout: { logged: track } } = scene;
  if (!track) return;
  const line = loggedOf(scene);
  const reading = readingAt(line, scene.cursor_s);
  const range = valueRange([line], view);
  drawLabel(paint, palette, track, "logged", "");
  if (reading) {  // between the two ticks, which may be as wide as it
    paint.text(significantText(reading.value), 12, track.top + 52, palette.quiet, { size: 12 });
    paint.text(reading.date, 12, track.top + 67, palette.quiet, { size: 10 });
  }
  if (!range) return;
  const y = value => track.bottom - 8 - (track.height - 46) * (value - range[0]) / (range[1] - range[0]);
  for (const end of range) paint.text(significantText(end), paint.left - 6, y(end), palette.quiet, { size: 10, align: "right" });
  paint.clipped(track.top, track.height, () => {
    drawEvaluations(paint, pointsOf(paint, line, y), palette.text);
    if (reading) paint.dot(paint.x(reading.t), y(reading.value), 6, palette.text + "40");
  });
};

function buildLoggedMenu(timeline) {
  const menu = element("select", "tl-logged");
  menu.setAttribute("aria-label", "logged value");
  menu.addEventListener("change", () => timeline.showLogged(menu.value));
  return menu;
}

function showLoggedMenu(parts, scene, fill) {
  const names = scene.data.logged.map(line => line.name);
  parts.logged.hidden = !names.length;
  if (!names.length) return;
  // It is filled only after a change, since a live page draws while the menu is open.
  const chosen = loggedOf(scene).name;
  fill("logged", names, () => names.map(name => new Option(name, name, false, name === chosen)));
  parts.logged.style.left = GUTTER + "px";
  parts.logged.style.top = parts.tracks.offsetTop + scene.layout.logged.top + 5 + "px";
}
