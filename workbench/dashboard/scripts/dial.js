const SEND_EVERY_MS = 40;  // while it is dragged
export function render({ model, el }) {
  const make = (tag, set) => Object.assign(document.createElement(tag), set);
  const box = make("div", { className: "row" }), name = make("label", { htmlFor: "typed" });
  const range = make("input", { type: "range", min: 0, step: 1 });
  const typed = make("input", { type: "text", id: "typed", autocomplete: "off", spellcheck: false });
  const unit = make("span", { className: "unit" }), note = make("p", { id: "note" });
  typed.setAttribute("aria-describedby", "note");
  box.append(name, range, typed, unit, note);
  el.append(box);

  let held = false, waiting = 0, last = null;
  const send = (text, end) => {
    clearTimeout(waiting); waiting = 0;
    if (!end && text === last) return;
    last = end ? null : text;
    model.send_msg({ text, end });
  };
  const voice = () => range.setAttribute("aria-valuetext", typed.value + " " + model.unit);
  const show = () => {
    name.textContent = model.label; unit.textContent = model.unit;
    range.setAttribute("aria-label", model.label + ", slider");
    range.max = Math.max(model.stops.length - 1, 0);
    range.disabled = model.stops.length < 2;
    if (!held) {
      range.value = model.at;
      if (typed.getRootNode().activeElement !== typed || !typed.dataset.dirty) typed.value = model.text;
    }
    note.textContent = model.problem || model.hint;
    note.className = model.problem ? "problem" : "";
    typed.setAttribute("aria-invalid", String(Boolean(model.problem)));
    voice();
  };
  range.addEventListener("input", () => {
    held = true;
    typed.value = model.stops[range.value]; delete typed.dataset.dirty;
    voice();
    if (!waiting) waiting = setTimeout(() => send(typed.value, false), SEND_EVERY_MS);
  });
  range.addEventListener("change", () => { held = false; send(model.stops[range.value], true); });
  typed.addEventListener("input", () => { typed.dataset.dirty = "1"; });
  typed.addEventListener("change", () => { delete typed.dataset.dirty; send(typed.value, true); });
  for (const key of ["label", "unit", "text", "stops", "at", "hint", "problem"]) model.on(key, show);
  show();
}
