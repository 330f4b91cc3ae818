// A YAML editor, which also shows differences.

import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { yaml } from "@codemirror/lang-yaml";
import { HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { unifiedMergeView } from "@codemirror/merge";
import { searchKeymap } from "@codemirror/search";
import { EditorState } from "@codemirror/state";
import { EditorView, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { useEffect, useEffectEvent, useRef, type ReactNode } from "react";
import { styleNonce } from "../../lib/nonce";

const COMMON = [
  EditorView.cspNonce.of(styleNonce),
  EditorView.lineWrapping,
  lineNumbers(),
  highlightSpecialChars(),
  history(),
  keymap.of([...defaultKeymap, ...historyKeymap, ...searchKeymap]),
  yaml(),
  syntaxHighlighting(
    HighlightStyle.define([
      { tag: tags.propertyName, color: "var(--link)" },
      { tag: tags.string, color: "var(--ok)" },
      { tag: tags.comment, color: "var(--muted)" },
    ]),
  ),
];

interface Props {
  label: string;
  text: string;
  /** Shows the differences from this text. */
  original?: string;
  /** Without it, the text is read-only. */
  onChange?: (text: string) => void;
}

export function CodeEditor({ label, text, original, onChange }: Props): ReactNode {
  const parent = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(null);
  const isReadOnly = !onChange;
  const currentText = useEffectEvent(() => text);
  const report = useEffectEvent((changed: string) => onChange?.(changed));
  useEffect(() => {
    const created = new EditorView({
      parent: parent.current ?? undefined,
      doc: currentText(),
      extensions: [
        COMMON,
        EditorState.readOnly.of(isReadOnly),
        EditorView.contentAttributes.of({ "aria-label": label, tabindex: "0" }),
        EditorView.updateListener.of(({ docChanged, state }) => {
          if (docChanged) report(state.doc.toString());
        }),
        original === undefined
          ? []
          : unifiedMergeView({ original, mergeControls: false, collapseUnchanged: { margin: 4 } }),
      ],
    });
    view.current = created;
    if (!isReadOnly) created.focus();
    return () => created.destroy();
  }, [label, original, isReadOnly]);
  // While it is editable, the editor owns the text.
  useEffect(() => {
    const editor = view.current;
    if (isReadOnly && editor && editor.state.doc.toString() !== text)
      editor.dispatch({ changes: { from: 0, to: editor.state.doc.length, insert: text } });
  }, [text, isReadOnly]);
  return <div ref={parent} className="editor" />;
}
