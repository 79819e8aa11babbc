// Measures every plot inside an element: Bokeh's figures, the timelines, and matplotlib's inline SVG.
scope => {
  const SATURATED_FROM = 80;  // between a colour's channels; axes and text are grey, and the bands of faults are paler

  const isSaturated = (red, green, blue) => Math.max(red, green, blue) - Math.min(red, green, blue) >= SATURATED_FROM;

  function* descendants(root) {
    for (const element of root.querySelectorAll("*")) {
      yield element;
      const inner = element.shadowRoot ?? element.contentDocument;
      if (inner) yield* descendants(inner);
    }
  }

  // Counts the saturated pixels in a box of a canvas; the box is in CSS pixels.
  const countPixels = (canvas, { left, top, width, height }) => {
    if (width < 1 || height < 1 || !canvas.checkVisibility({ visibilityProperty: true })) return 0;
    const box = [left, top, width, height].map(length => length * devicePixelRatio);
    const rgba = canvas.getContext("2d").getImageData(...box).data;
    let count = 0;
    for (let at = 0; at < rgba.length; at += 4) {
      const isOpaque = rgba[at + 3] >= 128;
      if (isOpaque && isSaturated(rgba[at], rgba[at + 1], rgba[at + 2])) count++;
    }
    return count;
  };

  const measureFigure = view => {
    const { width, height } = view.frame.bbox;
    const marks = countPixels(view.canvas_view.primary.canvas, view.frame.bbox);
    return { name: view.model.title?.text || "figure", width, height, marks };
  };

  const measureTimeline = canvas => {
    const box = { left: 0, top: 0, width: canvas.clientWidth, height: canvas.clientHeight };
    return { name: "timeline", width: box.width, height: box.height, marks: countPixels(canvas, box) };
  };

  // matplotlib clips data to the axes, and legends not. A shape counts with the length of its outline.
  const measureSvg = svg => {
    const hasColour = shape => {
      const { fill, stroke } = getComputedStyle(shape);
      return [fill, stroke].some(colour => colour.startsWith("rgb") && isSaturated(...colour.match(/\d+/g).map(Number)));
    };
    const shapes = [...svg.querySelectorAll("path[clip-path], [clip-path] > :is(path, use)")].filter(hasColour);
    const boxes = [...shapes, ...svg.querySelectorAll("image")].map(shape => shape.getBoundingClientRect());
    const marks = boxes.reduce((sum, box) => sum + box.width + box.height, 0);
    const { width, height } = svg.getBoundingClientRect();
    return { name: "svg", width, height, marks };
  };

  const figureViews = window.Bokeh?.index ? [...Bokeh.index.query(view => view.model.type === "Figure")] : [];
  const viewOf = new Map(figureViews.map(view => [view.el, view]));
  const plots = [];
  for (const element of descendants(scope)) {
    if (viewOf.has(element)) plots.push(measureFigure(viewOf.get(element)));
    else if (element.matches("canvas.tl-tracks")) plots.push(measureTimeline(element));
    else if (element.matches("svg:has([id^=axes_])")) plots.push(measureSvg(element));
  }
  return plots;
}
