// Form controls.

import { Search } from "lucide-react";
import type { ReactNode } from "react";

interface InputProps<T> {
  label: string;
  value: T;
  onChange: (value: T) => void;
}

/** A page's main text filter. The `/` key focuses it. */
export function Filter({ label, value, onChange }: InputProps<string>): ReactNode {
  return (
    <label className="filter">
      <Search aria-hidden />
      <input
        type="search"
        data-filter
        aria-label={label}
        placeholder={label}
        value={value}
        spellCheck={false}
        onChange={(event) => onChange(event.target.value)}
      />
    </label>
  );
}

export function Select<T extends string>({
  label,
  value,
  onChange,
  options,
}: InputProps<T> & { options: (readonly [T, string])[] }): ReactNode {
  return (
    <select aria-label={label} value={value} onChange={(event) => onChange(event.target.value as T)}>
      {options.map(([option, text]) => (
        <option key={option} value={option}>
          {text}
        </option>
      ))}
    </select>
  );
}

export function Toggle({ label, value, onChange }: InputProps<boolean>): ReactNode {
  return (
    <label className="toggle">
      <input type="checkbox" checked={value} onChange={(event) => onChange(event.target.checked)} />
      {label}
    </label>
  );
}
