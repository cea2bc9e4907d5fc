// The parts that all charts share.

export const number = (value) => String(Number(value.toPrecision(value < 10 ? 2 : 3)));
export const latency = (ms) => (ms < 1000 ? `${number(ms)} ms` : `${number(ms / 1000)} s`);

/** Rounds up to a number whose half is also round. */
export function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 3, 4, 6, 8, 10].find((step) => step * power >= value * 0.999);
}

/** The path through the samples' values. A missing value leaves a gap. */
export function curve(samples, key, x, y) {
  const command = (sample, at) => {
    if (sample[key] === undefined) return "";
    const point = `${x(sample.at_ms).toFixed(1)},${y(sample[key]).toFixed(1)}`;
    return samples[at - 1]?.[key] === undefined ? `M${point}h0` : `L${point}`;
  };
  return samples.map(command).join("");
}
