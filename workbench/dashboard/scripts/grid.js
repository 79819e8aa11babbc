export function render({ model, el }) {
  const grid = make("div", "grid");
  el.append(grid);
  const makeCell = number => {
    const cell = make("div", "cell");
    cell.setAttribute("role", "group");
    const top = make("div", "top"), label = make("button", "label");
    label.type = "button";
    top.append(label);
    const state = make("div", "state"), numbers = make("div", "numbers"), note = make("div", "note");
    cell.append(top, state, numbers, note);
    cell.addEventListener("click", () => model.send_msg({ choose: number }));
    return { cell, label, state, numbers, note };
  };
  const more = make("div", "more");  // where cells have no room for numbers: those of the chosen one
  el.append(more);
  const set = (node, text) => { if (node.textContent !== text) node.textContent = text; };
  const made = [];
  const draw = () => {
    const cells = model.cells;
    const many = cells.length > 12, chosen = cells[model.chosen];
    grid.classList.toggle("many", many);
    set(more, many && chosen ? [chosen.label + " " + chosen.word, chosen.numbers, chosen.note].filter(Boolean).join(" · ") : "");
    while (made.length > cells.length) made.pop().cell.remove();
    cells.forEach((data, number) => {
      if (number === made.length) { const nodes = makeCell(number); made.push(nodes); grid.append(nodes.cell); }
      const nodes = made[number], word = data.label + " " + data.word;
      set(nodes.label, data.label); set(nodes.state, data.sign + " " + data.word);
      set(nodes.numbers, data.numbers); set(nodes.note, data.note); nodes.note.title = data.note;
      nodes.cell.style.borderLeftColor = data.colour;
      nodes.cell.dataset.state = data.word; nodes.cell.dataset.learner = number;
      nodes.cell.setAttribute("aria-label", word);
      nodes.label.setAttribute("aria-label", "choose " + data.label);
      nodes.label.setAttribute("aria-pressed", number === model.chosen);
      nodes.cell.classList.toggle("chosen", number === model.chosen);
    });
  };
  model.on("cells", draw); model.on("chosen", draw);
  draw();
}
