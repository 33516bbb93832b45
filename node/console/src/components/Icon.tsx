// Decorative line icons on a 16-pixel grid.

const PATHS = {
  overview: "M2 2h5v6H2zM9.5 2H14v3.5H9.5zM9.5 8H14v6H9.5zM2 10.5h5V14H2z",
  logs: "M2 3.5h1m2.5 0H14M2 8h1m2.5 0H14M2 12.5h1m2.5 0H11",
  traces: "M2 3.5h12M4 8h5m-1 4.5h5",
  metrics: "M2 2v12h12M5 10l2.5-4 3 2.5L14 4",
  services: "M1.5 6h4v4h-4zm9-4.5h4v4h-4zm0 9h4v4h-4zM5.5 7l5-3m-5 5 5 3",
  senders: "M14 2 2 6.5l5 2.5 2.5 5zM7 9l7-7",
  bell: "M2.5 11.5 4 9V6a4 4 0 0 1 8 0v3l1.5 2.5zm4 2.5h3",
  target: "M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8m3.5 0a2.5 2.5 0 1 0 5 0 2.5 2.5 0 1 0-5 0",
  usage: "M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8m6-6v6l4.2 4.2M8 8h6",
  cluster: "M2 2h12v5H2zm0 7h12v5H2zm2.5-4.5H5m-.5 7H5",
  database: "M3 4a5 2 0 1 0 10 0A5 2 0 1 0 3 4v8a5 2 0 0 0 10 0V4M3 8a5 2 0 0 0 10 0",
  broker: "M1.5 3.5h13v9h-13zm0 .5L8 9l6.5-5",
  host: "M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8h12M8 2c-3.3 3-3.3 9 0 12 3.3-3 3.3-9 0-12",
  clock: "M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8m6-3v3l2 1.5",
  refresh: "M13.3 9.5a5.5 5.5 0 1 1-.3-3.8M13.5 2v4h-4",
  link: "M6.5 5h-2a3 3 0 0 0 0 6h2m3-6h2a3 3 0 0 1 0 6h-2m-4-3h5",
  copy: "M5.5 5.5H14V14H5.5zM3 10.5H2V2h8.5v1",
  pin: "M5 2h6M6 2v4.5L3.5 10h9L10 6.5V2M8 10v4.5",
  bookmark: "M4 2h8v12l-4-3-4 3z",
  edit: "m2.5 13.5.7-3.2L11 2.5 13.5 5l-7.8 7.8z",
  trash: "M2.5 4h11M6 4V2h4v2M4 4l.7 10h6.6L12 4",
  download: "M8 2v8.5M4.5 7 8 10.5 11.5 7M2.5 13.5h11",
  left: "m10 4-4 4 4 4",
  terminal: "m2.5 4 4 4-4 4m6 0h5",
  check: "m3 8.5 3.5 3.5L13 4.5",
  close: "m4 4 8 8m0-8-8 8",
  plus: "M8 3.5v9M3.5 8h9",
  minus: "M3.5 8h9",
  right: "m6 4 4 4-4 4",
  down: "m4 6 4 4 4-4",
  search: "M2.5 7a4.5 4.5 0 1 0 9 0 4.5 4.5 0 1 0-9 0m8 3.5L14 14",
  help: "M1.5 8a6.5 6.5 0 1 0 13 0 6.5 6.5 0 1 0-13 0M6 6.5a2 2 0 1 1 2 2V9m0 2.2v.1",
  alert: "M8 2 1.5 13.5h13zm0 4.5V9m0 2.2v.1",
  lock: "M3 7h10v7H3zm2.5 0V4.5a2.5 2.5 0 0 1 5 0V7",
  column: "M2 3h12v10H2zm4 0v10m4-10v10",
  play: "M4.5 3v10L13 8z",
  pause: "M5.5 3.5v9m5-9v9",
  theme: "M13.5 9.5A5.8 5.8 0 1 1 6.5 2.5a5.5 5.5 0 0 0 7 7",
  keyboard: "M1.5 3.5h13v9h-13zM5 10h6M4.5 6.5H5m2.8 0h.4m2.8 0h.5",
  tenant: "M5.5 5a2.5 2.5 0 1 0 5 0 2.5 2.5 0 1 0-5 0M3 14a5 4 0 0 1 10 0",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
