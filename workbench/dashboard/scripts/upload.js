const PART = 262144;  // bytes of one message
export function render({ model, el }) {
  const button = make("button", "do", "upload dataset"), input = make("input"), status = make("span");
  button.type = "button";
  status.setAttribute("role", "status");
  input.type = "file"; input.hidden = true;
  button.addEventListener("click", () => input.click());
  const show = () => { status.textContent = model.status; };
  input.addEventListener("change", async () => {
    const file = input.files[0];
    if (!file) return;
    input.value = "";
    for (let at = 0; at === 0 || at < file.size; at += PART) {
      const bytes = new Uint8Array(await file.slice(at, at + PART).arrayBuffer());
      let text = "";
      for (let i = 0; i < bytes.length; i += 8192) text += String.fromCharCode(...bytes.subarray(i, i + 8192));
      model.send_msg({ name: file.name, size: file.size, at, data: btoa(text) });
    }
  });
  model.on("status", show);
  el.append(button, input, status);
  show();
}
