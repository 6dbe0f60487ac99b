// Remembers which programs have listened, and at which ports, because the switch lists only those that do so now.

/** The page remembers this many servers, and forgets the one that it has not seen for longest. */
const MAX_SERVERS = 5000;
/** From this port on, the kernel chooses the numbers, so they say nothing about a later process. */
const FIRST_EPHEMERAL_PORT = 32768;

export const labelOf = (row) => (row.part ? `${row.name}/${row.part}` : (row.name ?? row.vip));

export class PastServers {
  /** The fixed TCP ports of each label, the most recently seen server last. */
  #ports = new Map();

  noteServices(services) {
    for (const row of services) if (row.protocol === "tcp") this.#note(labelOf(row), row.port);
  }

  /** Events tell of the servers that went before the page was opened. */
  noteEvents(events) {
    for (const { name, detail } of events) {
      const port = /^port (\d+)\/tcp /.exec(detail)?.[1];
      if (port) this.#note(name, Number(port));
    }
  }

  #note(label, port) {
    const ports = this.#ports.get(label) ?? new Set();
    if (port < FIRST_EPHEMERAL_PORT) ports.add(port);
    this.#ports.delete(label);
    if (ports.size) this.#ports.set(label, ports);
    if (this.#ports.size > MAX_SERVERS) this.#ports.delete(this.#ports.keys().next().value);
  }

  has(label) {
    return this.#ports.has(label);
  }

  portsOf(label) {
    return [...(this.#ports.get(label) ?? [])];
  }

  labels() {
    return [...this.#ports.keys()];
  }

  forget(label) {
    this.#ports.delete(label);
  }
}
