// The Content-Security-Policy allows only style elements that carry this page's nonce.

export const styleNonce = document.querySelector<HTMLMetaElement>("meta[property=csp-nonce]")?.nonce ?? "";

let isInstalled = false;

/** Gives the nonce to style elements that scripts create. xterm.js has no option for it. */
export function addNonceToNewStyles(): void {
  if (isInstalled) return;
  isInstalled = true;
  const create = document.createElement.bind(document);
  const withNonce = (tag: string, options?: ElementCreationOptions): HTMLElement => {
    const element = create(tag, options);
    if (tag === "style") element.nonce = styleNonce;
    return element;
  };
  Object.assign(document, { createElement: withNonce });
}
