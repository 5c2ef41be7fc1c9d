// Numbers and times for people. An unknown value is a dash.

export const DASH = "–";

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const tenths = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const hundredths = new Intl.NumberFormat("en", { maximumFractionDigits: 2 });

export const number = (value: number) =>
  (value >= 100 ? whole : value >= 10 ? tenths : hundredths).format(value);

export function bytes(value: number | null | undefined) {
  if (value == null) return DASH;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  return `${number(value / 1024 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

export function duration(ms: number | null | undefined) {
  if (ms == null) return DASH;
  if (ms < 1000) return `${number(ms)} ms`;
  if (ms < 60_000) return `${number(ms / 1000)} s`;
  const parts = Object.entries({
    d: ms / 86_400_000,
    h: (ms / 3_600_000) % 24,
    min: (ms / 60_000) % 60,
    s: (ms / 1000) % 60,
  });
  const first = parts.findIndex(([, count]) => count >= 1);
  const shown = parts.slice(first, first + 2).filter(([, count]) => count >= 1);
  return shown.map(([unit, count]) => `${Math.floor(count)} ${unit}`).join(" ");
}

export const clock = (ms: number) => new Date(ms).toLocaleTimeString("en-GB");

export function moment(time: number | string) {
  const date = new Date(time);
  if (Number.isNaN(date.getTime())) return String(time);
  return date.toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "long" });
}

export const capitalize = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);
