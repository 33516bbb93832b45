// Keeps the colour of a label's value, such as a service, the same in all charts and traces.

/** The number of labels, and of values per label, that keep their colours. */
const REMEMBERED_MAX = 1000;

/** The other names of a label, in the three signals and in the service statistics. */
const ALIASES = new Map(Object.entries({ service_name: "service", job: "service", service_instance_id: "instance" }));

/** Gives the values of each label the colours of a palette, in the order in which they are first shown. */
export class ColorAssignment {
  private readonly positions = new Map<string, Map<string, number>>();

  constructor(private readonly palette: string[]) {}

  /**
   * Returns a colour for each of the values that are shown together. If a label has more values than the palette
   * has colours, two can have the same one; the second then takes a colour that is unused here.
   */
  colors(label: string, values: string[]): string[] {
    const name = label.replace(/^(resource|span)?\./, "").replaceAll(".", "_");
    const positions = remembered(this.positions, ALIASES.get(name) ?? name, new Map<string, number>());
    const usual = values.map(
      (value) => this.palette[remembered(positions, value, positions.size) % this.palette.length] ?? "",
    );
    const unused = this.palette.filter((color) => !usual.includes(color));
    return usual.map((color, index) => (usual.indexOf(color) === index ? color : (unused.shift() ?? color)));
  }
}

function remembered<T>(entries: Map<string, T>, key: string, initial: T): T {
  if (!entries.has(key) && entries.size < REMEMBERED_MAX) entries.set(key, initial);
  return entries.get(key) ?? initial;
}
