// Pointer, wheel and keys of a timeline.
const KEYS = {
  " ": "play", ArrowLeft: "previous", ArrowRight: "next", "[": "previous", "]": "next", Home: "first", End: "last",
  p: "previous fault", n: "next fault", w: "closer", "+": "closer", s: "further", "-": "further", a: "back", d: "forth", f: "whole",
};
const SHIFT_KEYS = { ArrowLeft: "previous miss", ArrowRight: "next miss", "+": "closer" };
const OWN_KEYS = { ArrowUp: "learner above", ArrowDown: "learner below" };  // a page scrolls with these
const SNAP = 6;  // distance from which the cursor snaps to a merge [pixels]

// What lies around the listener does not count: in JupyterLab, the whole notebook is a region.
const pathBelowListener = event => event.composedPath().slice(0, event.composedPath().indexOf(event.currentTarget));
const isForOthers = event => event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey ||
  pathBelowListener(event).some(node => node.matches?.("input, select, textarea, dialog, [contenteditable=true]")
    || (event.key === " " && node.matches?.("button, a, summary"))
    || (event.key.length > 1 && node.matches?.("[role=tab], [role=region]")));

const keyListener = (act, keys) => event => {
  const name = event.key.length === 1 ? event.key.toLowerCase() : event.key;
  const action = (event.shiftKey ? SHIFT_KEYS : keys)[name];
  if (!action || isForOthers(event)) return;
  event.preventDefault();
  act(action);
};

// Calls the function that `begin` returns with every position of a drag, and whether it is the last.
const onDrag = (canvas, begin) => canvas.addEventListener("pointerdown", down => {
  const place = event => {
    const box = canvas.getBoundingClientRect();
    return { x: event.clientX - box.left, y: event.clientY - box.top };
  };
  const moved = down.button === 0 && begin(place(down), down);
  if (!moved) return;
  const listening = new AbortController(), options = { signal: listening.signal };
  let last = place(down);
  canvas.setPointerCapture(down.pointerId);
  canvas.addEventListener("pointermove", event => moved(last = place(event), false), options);
  for (const type of ["pointerup", "pointercancel"]) canvas.addEventListener(type, () => { listening.abort(); moved(last, true); }, options);
  moved(last, false);
});

const listenToPointer = (overview, tracks, timeline) => {
  const { state } = timeline;
  const secondsPerPixel = () => (state.view[1] - state.view[0]) / (tracks.clientWidth - GUTTER - RIGHT);
  const timeAt = x => clamp(state.view[0] + (x - GUTTER) * secondsPerPixel(), ...state.view);
  const laneAt = y => [...layoutOf(state).lanes].find(([learner, lane]) => learner !== SYNCER && y >= lane.top && y < lane.bottom)?.[0];

  onDrag(overview, () => state.data && (({ x }, end) => {
    const [start, stop] = state.data.span;
    timeline.seek(start + (stop - start) * clamp(x / overview.clientWidth, 0, 1), { end, centre: true });
  }));
  onDrag(tracks, (from, down) => {
    if (!state.data) return null;
    if (from.x < GUTTER) return void (laneAt(from.y) !== undefined && timeline.choose(laneAt(from.y)));
    if (down.shiftKey) {
      return ({ x }, end) => timeline.select(Math.abs(x - from.x) < 3 ? null : [timeAt(Math.min(x, from.x)), timeAt(Math.max(x, from.x))], end);
    }
    return ({ x }, end) => {
      const time = timeAt(x), times = state.data.merges.t, next = times[lastUpTo(times, time) + 1];
      const near = [times[lastUpTo(times, time)], next].filter(merge => Math.abs(merge - time) <= SNAP * secondsPerPixel());
      timeline.seek(near.sort((a, b) => Math.abs(a - time) - Math.abs(b - time))[0] ?? time, { end });
    };
  });
  tracks.addEventListener("pointermove", ({ offsetX, offsetY }) => {
    if (!state.data) return;
    const learner = laneAt(offsetY), time = timeAt(offsetX), onName = offsetX < GUTTER && learner !== undefined;
    const fault = state.data.faults.find(each => each.learner === learner && each.start <= time && time <= faultEnd(each, state.data));
    tracks.style.cursor = offsetX < GUTTER ? "default" : "col-resize";
    tracks.title = fault ? `${fault.name} at ${secondsText(fault.start, 1)}` : "";
    if (fault?.back) tracks.title += `, until ${secondsText(fault.back, 1)}`;
    if (!onName) return;
    tracks.style.cursor = "pointer";
    tracks.title = `Choose ${laneName(learner)}. The number is the share of its tokens merged over the whole run.`;
  });
  tracks.addEventListener("wheel", event => {  // the plain wheel is left to the page
    const sideways = event.shiftKey ? event.deltaX || event.deltaY : event.deltaX;
    if (!state.data) return;
    if (event.ctrlKey || event.metaKey) timeline.zoom(Math.exp(clamp(event.deltaY, -40, 40) / 120), timeAt(event.offsetX));
    else if (event.shiftKey || Math.abs(sideways) > Math.abs(event.deltaY)) timeline.pan(sideways * secondsPerPixel());
    else return;
    event.preventDefault();
  }, { passive: false });
};
