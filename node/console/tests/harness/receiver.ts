// Receives notifications on loopback.
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";

export interface Notification {
  path: string;
  authorization?: string;
  body: string;
}

export class Receiver {
  readonly received: Notification[] = [];
  /** The status of its responses. */
  status = 200;

  private readonly server = createServer(async (request, response) => {
    const body = await text(request);
    this.received.push({ path: request.url ?? "", authorization: request.headers.authorization, body });
    response.writeHead(this.status).end();
  });

  static async start(): Promise<Receiver> {
    const receiver = new Receiver();
    await once(receiver.server.listen(0, "127.0.0.1"), "listening");
    return receiver;
  }

  url(path: string): string {
    return `http://127.0.0.1:${(this.server.address() as AddressInfo).port}${path}`;
  }

  /** Returns the first body that contains a text. */
  find(part: string): string | undefined {
    return this.received.find(({ body }) => body.includes(part))?.body;
  }

  stop() {
    this.server.close().closeAllConnections();
  }
}
