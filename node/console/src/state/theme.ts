// The colour theme, which follows the system until the user selects one.
import { computed, effect, signal } from "@preact/signals";

const STORAGE_KEY = "oteld.theme";

const darkMedia = matchMedia("(prefers-color-scheme: dark)");
const isSystemDark = signal(darkMedia.matches);
const choice = signal(localStorage.getItem(STORAGE_KEY));

export const isDark = computed(() => (choice.value ? choice.value === "dark" : isSystemDark.value));

export function toggleTheme() {
  choice.value = isDark.value ? "light" : "dark";
  localStorage.setItem(STORAGE_KEY, choice.value);
}

darkMedia.addEventListener("change", (event) => (isSystemDark.value = event.matches));
effect(() => {
  document.documentElement.style.colorScheme = isDark.value ? "dark" : "light";
});
