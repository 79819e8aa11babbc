const LABEL_LENGTH_MAX = 22;  // characters that fit into one column of a group

export function render({ model, el }) {
  const form = make("form"), main = make("div", "boxes"), fold = make("details"), rest = make("div");
  const head = make("summary"), go = make("button", "do go");
  form.noValidate = true; go.type = "submit";
  const search = make("input", "search"), hits = make("span", "note");
  search.type = "search"; search.placeholder = "search: learning rate, checkpoint, …";
  search.setAttribute("aria-label", "search the settings"); hits.setAttribute("role", "status");
  const status = make("p", "status");
  status.setAttribute("role", "status");
  fold.append(head, search, hits, rest); form.append(main, status, fold); el.append(form);
  const made = new Map(), shown = {}, known = {};  // by key: what the server said last; what it knows of
  const draft = readDraft(model.draft), untouched = {};  // by key: what a field held before the user typed
  if (noteResets(model.draft, model.again)) draft.typed = {};
  const keep = () => writeDraft(model.draft, draft);
  const isTyped = key => Object.hasOwn(draft.typed, key);
  let waiting = 0, awaitsAnswer = false;
  const values = () => Object.fromEntries([...made].map(([key, control]) => [key, control.input.value]));
  const say = (extras, now = values()) => {
    clearTimeout(waiting);
    const changed = Object.keys(now).filter(key => now[key] !== known[key]);
    if (!extras && !changed.length) return;
    const edited = Object.keys(now).filter(key => now[key] !== shown[key]);
    model.send_msg({ values: now, changed, ...(model.names_edited ? { edited } : {}), ...extras });
    Object.assign(known, now);
  };
  const remember = (key, text) => {
    if (!model.draft) return;
    if (text === untouched[key]) delete draft.typed[key]; else draft.typed[key] = text;
    keep();
  };
  const revealProblem = () => {  // the button may be a screen away from the field
    const input = awaitsAnswer && form.querySelector("[aria-invalid=true]");
    if (!input) return;
    input.parentNode.scrollIntoView({ block: "nearest" });
    input.focus();
  };
  const mark = () => {
    for (const [key, control] of made) {
      const problem = model.problems[key] || "", note = problem || model.notes[key] || "";
      control.note.textContent = note; control.note.classList.toggle("problem", !!problem);
      control.input.setAttribute("aria-invalid", !!problem);
      control.box.classList.toggle("changed", isTyped(key) || control.input.value !== shown[key]);
      control.box.classList.toggle("idle", !problem && !!model.notes[key]);
    }
    filter();
    if (rest.querySelector("[aria-invalid=true]")) fold.open = true;
  };
  const fill = again => {
    if (again) draft.typed = {};
    for (const [key, { input, field }] of made) {
      const text = model.values[key] ?? "";
      const isUnsent = input.value !== known[key];  // the server said this before it heard of that
      const stays = isUnsent || (isTyped(key) && (!field.choices || text === input.value));
      if (again || (shown[key] !== text && !stays)) {
        input.value = text;
        known[key] = untouched[key] = input.value;
        delete draft.typed[key];
      }
      shown[key] = text;
    }
    keep();
    mark();
  };
  const filter = () => {
    const plain = text => text.toLowerCase().replace(/[_.]/g, " ");
    const words = plain(search.value).split(/\s+/).filter(Boolean), above = [];
    const unused = new Set(model.hidden), focused = el.getRootNode().activeElement;
    let unusedCount = 0;
    for (const { box, field, input } of made.values()) {
      const text = plain([field.key, field.label, field.about, field.group].join(" "));
      const matches = words.every(word => text.includes(word));
      const isFound = matches && words.length > 0;
      const isInUse = input === focused || input.value !== shown[field.key];
      const isUnused = unused.has(field.key) && !isInUse && !isFound;
      box.hidden = (isUnused || (!!field.folded && !matches)) && input.ariaInvalid !== "true";
      if (isUnused && box.hidden) unusedCount++;
      if (isFound && !field.folded) above.push(field.label || field.key);
    }
    for (const group of rest.children) group.hidden = !group.querySelector(".field:not([hidden])");
    const none = !rest.querySelector("fieldset:not([hidden])");
    if (above.length) hits.textContent = "above: " + above.join(", ");
    else if (words.length) hits.textContent = none ? "no setting matches" : "";
    else hits.textContent = unusedCount ? `${unusedCount} without effect are hidden; the search finds them` : "";
  };
  search.addEventListener("input", filter);
  search.addEventListener("keydown", e => { if (e.key === "Enter") e.preventDefault(); });  // it would start the run
  const groupOf = title => {
    let group = [...rest.children].find(fieldset => fieldset.name === title);
    if (!group) {
      group = rest.appendChild(make("fieldset", "boxes"));
      group.name = title;
      group.append(make("legend", "", title));
    }
    return group;
  };
  const name = () => { go.textContent = model.action; go.classList.toggle("primary", model.primary); };
  const build = () => {
    const kept = values(), at = el.getRootNode().activeElement, held = at && at.name;
    // The button stays: one that leaves the document while it is held gets no click.
    if (model.action && !go.parentNode) main.append(go);
    for (const { box } of made.values()) box.remove();  // a field that is typed in says "change" as it goes
    rest.replaceChildren();
    made.clear();
    for (const field of model.fields) {
      const box = make("div", "field"), label = make("label", "", field.label || field.key), note = make("span", "note");
      const input = make(field.choices ? "select" : "input");
      for (const choice of field.choices || []) input.append(new Option(field.names?.[choice] ?? choice, choice));
      if (!field.choices) { input.type = "text"; input.placeholder = field.hint || ""; input.autocomplete = "off"; }
      input.id = "field-" + field.key; input.name = label.htmlFor = input.id; note.id = input.id + "-note";
      const about = make("span", "", field.about || "");  // read aloud with it, and seen below the pointer
      about.id = input.id + "-about"; about.hidden = true;
      input.setAttribute("aria-describedby", about.id + " " + note.id);
      box.title = field.about || "";
      for (const place of ["wide", "first"]) box.classList.toggle(place, !!field[place]);
      if (field.folded && label.textContent.length > LABEL_LENGTH_MAX) box.classList.add("wide");
      input.addEventListener("input", () => {
        awaitsAnswer = false;
        if (!field.undrafted) remember(field.key, input.value);
        mark();
        clearTimeout(waiting);
        waiting = setTimeout(() => say(), 150);
      });
      input.addEventListener("change", () => say());
      box.append(label, input, note, about);
      if (field.folded) groupOf(field.group || "").append(box);
      else main.insertBefore(box, go.parentNode ? go : null);
      made.set(field.key, { box, input, note, field });
      if (field.choices && !field.choices.includes(kept[field.key])) delete kept[field.key];  // no longer offered
      input.value = kept[field.key] ?? draft.typed[field.key] ?? model.values[field.key] ?? "";
      if (field.choices && input.selectedIndex < 0) input.value = model.values[field.key] ?? field.choices[0];
      if (!(field.key in kept)) {
        known[field.key] = input.value;
        untouched[field.key] = model.values[field.key] ?? "";
        if (isTyped(field.key)) shown[field.key] = untouched[field.key];
      }
      if (input.name === held) input.focus();
    }
    for (const key of Object.keys(kept)) if (!made.has(key)) delete draft.typed[key];
    name();
    head.textContent = model.more; fold.hidden = !rest.children.length;
    fill(false);
  };
  const showStatus = () => {
    status.textContent = model.status || "";
    if (awaitsAnswer && model.status) status.scrollIntoView({ block: "nearest" });
  };
  const restore = () => {
    const unmade = Object.entries(draft.typed).filter(([key]) => !made.has(key));  // a restored choice may bring them
    const now = { ...values(), ...Object.fromEntries(unmade) };
    say({ restored: draft.context, changed: Object.keys(draft.typed) }, now);
  };
  form.addEventListener("submit", e => {
    e.preventDefault();
    awaitsAnswer = true;
    say({ go: true });
    revealProblem();
  });
  model.on("status", showStatus);
  model.on("context", () => { draft.context = model.context; keep(); });
  model.on("fields", build); model.on("action", name);
  model.on("values", () => fill(false));
  model.on("again", () => { noteResets(model.draft, model.again); fill(true); });
  model.on("problems", () => { mark(); revealProblem(); });
  model.on("notes", mark); model.on("hidden", mark);
  build();
  showStatus();
  if (!isEmptyDraft(draft)) restore();
}
