(() => {
  const complaints = [];
  // What is there for screen readers only is clipped.
  const isClipped = (element) => element !== null && (getComputedStyle(element).clipPath !== "none" || isClipped(element.parentElement));
  const visible = (element) => element.checkVisibility() && element.getClientRects().length > 0 && !isClipped(element);

  // WCAG 2: the relative luminance of a colour, and the contrast of two.
  const channels = (colour) => colour.match(/[\d.]+/g).map(Number);
  const luminance = (colour) => {
    const [red, green, blue] = channels(colour).slice(0, 3).map((channel) => {
      const part = channel / 255;
      return part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
    });
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const contrast = (one, other) => {
    const [dark, light] = [luminance(one), luminance(other)].sort((a, b) => a - b);
    return (light + 0.05) / (dark + 0.05);
  };
  const background = (element) => {
    const colour = getComputedStyle(element).backgroundColor;
    const isSeen = (channels(colour)[3] ?? 1) > 0;
    return isSeen || !element.parentElement ? colour : background(element.parentElement);
  };

  if (document.documentElement.scrollWidth > innerWidth) complaints.push(`the page is ${document.documentElement.scrollWidth} wide, and the window ${innerWidth}`);
  for (const element of document.body.querySelectorAll("*")) {
    const text = [...element.childNodes].filter((node) => node.nodeType === Node.TEXT_NODE).map((node) => node.data.trim()).join(" ").trim();
    if (text === "" || ["STYLE", "SCRIPT", "NOSCRIPT", "title"].includes(element.tagName) || !visible(element)) continue;
    const [style, place] = [getComputedStyle(element), element.getBoundingClientRect()];
    const colour = element instanceof SVGElement ? style.fill : style.color;
    const ratio = contrast(colour, background(element));
    if (ratio < 4.5) complaints.push(`"${text}" has a contrast of ${ratio.toFixed(1)}`);
    if (parseFloat(style.fontSize) < 12) complaints.push(`"${text}" is only ${style.fontSize} high`);
    if (place.left < 0 || place.right > innerWidth + 0.5) complaints.push(`"${text}" reaches beyond the window`);
    if (element.scrollWidth > element.clientWidth + 1 && style.display !== "inline" && !(element instanceof SVGElement)) complaints.push(`"${text}" is cut off`);
  }
  return complaints;
})()
