// The state of counter.mjs: what each node has added.
export const counts = {};
export const total = () => Object.values(counts).reduce((sum, count) => sum + count, 0);

export function merge(others) {
  for (const [name, count] of Object.entries(others)) {
    counts[name] = Math.max(counts[name] ?? 0, count);
  }
}
