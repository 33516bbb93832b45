// Tracks whether an element is on the screen, or about to scroll onto it.
import type { RefObject } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";

export function useIsInView(ref: RefObject<HTMLElement | null>): boolean {
  const [isInView, setInView] = useState(false);
  useLayoutEffect(() => {
    const element = ref.current;
    if (!element) return;
    // The margin applies only to the root, which must therefore be the element that scrolls.
    const options = { root: element.closest("main"), rootMargin: "200px" };
    const observer = new IntersectionObserver((entries) => setInView(entries.at(-1)?.isIntersecting ?? false), options);
    observer.observe(element);
    return () => observer.disconnect();
  }, []);
  return isInView;
}
