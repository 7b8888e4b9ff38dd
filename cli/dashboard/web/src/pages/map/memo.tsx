// Skips the render of a component whose props are unchanged, which keeps a map of thousands of pods smooth.
import { Component, type FunctionComponent } from "preact";

function isSame(a: unknown, b: unknown): boolean {
  return a === b || (Array.isArray(a) && Array.isArray(b) && a.length === b.length && a.every((x, i) => x === b[i]));
}

/** Arrays count as unchanged if their elements are. */
export function memo<P extends object>(View: FunctionComponent<P>) {
  return class extends Component<P> {
    shouldComponentUpdate(next: P) {
      return Object.entries(next).some(([key, value]) => !isSame(value, this.props[key as keyof P]));
    }

    render() {
      return <View {...this.props} />;
    }
  };
}
