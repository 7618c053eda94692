// Numbers and times for people.

export function micros(us) {
  const ms = us / 1000;
  if (ms < 0.095) return `${ms.toFixed(2)} ms`;
  if (ms < 9.95) return `${ms.toFixed(1)} ms`;
  return ms < 999.5 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`;
}

const grouped = new Intl.NumberFormat('en');

export const number = (value) => grouped.format(Math.round(value));

export function rate(value) {
  if (value < 999.5) return `${Math.round(value)}/s`;
  return value < 1e6 ? `${(value / 1e3).toFixed(1)}k/s` : `${(value / 1e6).toFixed(1)}M/s`;
}

export function age(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} d`;
}

/** The time of day in UTC, as in the nodes' logs. */
export const clock = (timeMs) => new Date(timeMs).toISOString().slice(11, 19);

export const list = (names) =>
  names.length < 2 ? names.join('') : `${names.slice(0, -1).join(', ')} and ${names.at(-1)}`;

export const count = (n, word) => `${n} ${word}${n === 1 ? '' : 's'}`;
