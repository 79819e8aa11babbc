// A plot makes all rows and columns around it align their plots. Before 3.10.2, Bokeh lays out what else they hold only
// two levels deep, so the plots of a FlexBox further down keep an area of 0 x 0. Here it goes to any depth.
// Changing Bokeh's own class also covers a view that a user nests among other plots.
const layOutNestedPlots = view => {
  let prototype = view;
  while (!Object.hasOwn(prototype, "_propagate_layout")) prototype = Object.getPrototypeOf(prototype);
  const layOutChild = child => child.layout == null ? child._compute_layout() : child._propagate_layout();
  prototype._propagate_layout = function () { this.layoutable_views.forEach(layOutChild); };
  view.compute_layout();  // of the plots that came before this script
};
