// Decides which services, operations and calls are shown in red.

const FAILING_RATIO_MIN = 0.01;

export interface Outcomes {
  count: number;
  errors: number;
}

export function errorRatio({ count, errors }: Outcomes): number {
  return count > 0 ? errors / count : 0;
}

export function isFailing(outcomes: Outcomes): boolean {
  return errorRatio(outcomes) >= FAILING_RATIO_MIN;
}
