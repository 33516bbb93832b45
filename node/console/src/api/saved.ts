// Saved views and boards. Every write names the version that it replaces, so that no user overwrites another.
import type { Board, View } from "../model/board";
import { queryString } from "../model/params";
import { afterWrites, get, map, statusOf, write, type Query } from "./http";

const API = "/api/v1/saved";
const ATTEMPTS_MAX = 5;

export interface Saved<Document = Board | View> {
  name: string;
  version: string;
  document: Document;
}

const list = map(get<{ items: Saved[] }>(API), ({ items }) => items);

export function savedItems(): Query<Saved[]> {
  return afterWrites(list);
}

export function isBoard(item: Saved): item is Saved<Board> {
  return item.document.kind === "board";
}

function path(name: string): string {
  return `${API}/${encodeURIComponent(name)}`;
}

/** Creates an item, or replaces the given version. */
export async function save(name: string, document: Board | View, version: string | null = null) {
  await write("PUT", path(name), { version, document }).catch((error: Error) => {
    if (statusOf(error) !== 409) throw error;
    throw new Error(version ? changedMeanwhile(name) : `The name “${name}” is in use. Choose another.`);
  });
}

export async function remove({ name, version }: Saved) {
  await write("DELETE", path(name) + queryString({ version })).catch((error: Error) => {
    if (statusOf(error) === 409) throw new Error(changedMeanwhile(name));
    if (statusOf(error) !== 404) throw error;
  });
}

function changedMeanwhile(name: string): string {
  return `Someone else has just changed “${name}”. Check the change, and try again.`;
}

/** Copies the current version before it deletes it, so that a failure loses nothing. */
export async function rename(oldName: string, name: string) {
  if (name === oldName) return;
  const item = await load(oldName);
  if (!item) throw missing(oldName);
  await save(name, item.document);
  await remove(item).catch((error: Error) => {
    throw new Error(`“${name}” was created, but “${oldName}” remains too. ${error.message}`);
  });
}

/** Applies a change to the current version of a board, or to `initial` if there is none, and again after a conflict. */
export async function changeBoard(name: string, change: (board: Board) => Board, initial?: Board) {
  for (let attempt = 1; ; attempt++) {
    const item = await load(name);
    const board = item?.document ?? initial;
    if (!board) throw missing(name);
    if (board.kind !== "board") throw new Error(`“${name}” is a saved view. Choose another name.`);
    try {
      return await write("PUT", path(name), { version: item?.version ?? null, document: change(board) });
    } catch (error) {
      if (statusOf(error as Error) !== 409 || attempt === ATTEMPTS_MAX) throw error;
    }
  }
}

async function load(name: string): Promise<Saved | undefined> {
  const { data } = await list.run(new AbortController().signal);
  return data.find((item) => item.name === name);
}

function missing(name: string): Error {
  return new Error(`Someone else has deleted or renamed “${name}”.`);
}
