// What a message of the server brings is known to it: Bokeh would send it back whole with the next message, and the
// server would complain that it knows it already.
// This holds for all documents, since a plot that is bound to the cursor lives in that of a later cell.
const rememberKnown = document => {
  const prototype = Object.getPrototypeOf(document);
  if (prototype.workbenchKnown) return;
  prototype.workbenchKnown = true;
  const apply = prototype.apply_json_patch;
  prototype.apply_json_patch = function (patch, buffers) {
    const own = new Set(this._new_models);
    apply.call(this, patch, buffers);
    for (const model of this._new_models) if (!own.has(model)) this._new_models.delete(model);
  };
};
