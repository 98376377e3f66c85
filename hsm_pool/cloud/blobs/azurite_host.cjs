// Runs one Azurite blob server for each storage account. The argument is Azurite's directory dist/src.
//
// Each line of standard input is a JSON command, and gets one line of JSON on standard output. The account keys
// arrive this way too, so they are not in the process's arguments or initial environment.
//
// Azurite has no public way to save its index, so this relies on the classes of the version that azurite.py pins.
"use strict";

const fs = require("node:fs");
const path = require("node:path");
const readline = require("node:readline");

const load = (name) => require(path.join(process.argv[2], name));
const BlobServer = load("blob/BlobServer").default;
const BlobConfiguration = load("blob/BlobConfiguration").default;
const constants = load("blob/utils/constants");
load("common/Telemetry").AzuriteTelemetryClient.init("", false);

const EXTENT_IDLE = 0;
const servers = new Map();
const respond = (response) => process.stdout.write(`${JSON.stringify(response)}\n`);
console.log = console.error;

// The index of blobs refers to the index of extents (the files with the content), so it is saved last.
const indexes = (server) => [server.extentMetadataStore.db, server.metadataStore.db];

// Azurite rewrites its indexes when it opens. LokiJS's own adapter does not sync them.
const durableAdapter = {
  loadDatabase: (file, done) => fs.readFile(file, "utf8", (error, content) => done(error ?? content)),
  saveDatabase(file, content, done) {
    try {
      writeDurably(file, content);
    } catch (error) {
      return done(error);
    }
    return done();
  },
};

const commands = {
  async open({ directory, accounts, host, certificate }) {
    const extents = path.join(directory, constants.DEFAULT_BLOB_PERSISTENCE_PATH);
    const configuration = Object.assign(new BlobConfiguration(host, 0), {
      metadataDBPath: path.join(directory, constants.DEFAULT_BLOB_LOKI_DB_PATH),
      extentDBPath: path.join(directory, constants.DEFAULT_BLOB_EXTENT_LOKI_DB_PATH),
      persistencePathArray: [{ ...constants.DEFAULT_BLOB_PERSISTENCE_ARRAY[0], locationPath: extents }],
      enableAccessLog: false,
      skipApiVersionCheck: true,
      cert: certificate,
      key: certificate,
    });
    const server = new BlobServer(configuration);
    for (const index of indexes(server)) {
      index.autosaveDisable();
      index.persistenceAdapter = durableAdapter;
    }
    process.env.AZURITE_ACCOUNTS = accounts;
    // An open account store would read the variable again every minute, and find another account's keys.
    await server.start().finally(() => server.accountDataStore.close());
    servers.set(directory, server);
    // Azurite closes a server after a critical error. The next request then starts a new process.
    server.httpServer.on("close", () => {
      if (servers.get(directory) === server) exit("Azurite closed the server of", directory);
    });
    return { port: server.httpServer.address().port };
  },

  // This is synchronous, so that no request changes one index while the other is saved.
  save({ directory, port }) {
    const server = servers.get(directory);
    if (server?.httpServer.address().port !== port) throw new Error("the server was closed during the request");
    for (const index of indexes(server)) {
      if (!index.autosaveDirty()) continue;
      writeDurably(index.filename, index.serialize());
      index.autosaveClearFlags();
    }
  },

  async close({ directory }) {
    const server = servers.get(directory);
    servers.delete(directory);
    await server.close().catch(exit);
    // Azurite leaves these files open. One that is being written stays open, so that its number is not reused.
    for (const extent of server.extentStore.activeWriteExtents) {
      if (extent.fd === undefined || extent.appendStatus !== EXTENT_IDLE) continue;
      fs.closeSync(extent.fd);
      extent.fd = undefined;
    }
  },
};

function exit(...reason) {
  console.error(...reason);
  process.exit(1);
}

function writeDurably(file, content) {
  fs.writeFileSync(`${file}~`, content, { flush: true });
  fs.renameSync(`${file}~`, file);
  const directory = fs.openSync(path.dirname(file), "r");
  try {
    fs.fsyncSync(directory);
  } finally {
    fs.closeSync(directory);
  }
}

async function main() {
  respond({});
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const command = JSON.parse(line);
    try {
      respond({ ...(await commands[command.name](command)) });
    } catch (error) {
      console.error(command.name, command.directory, error);
      respond({ failed: true });
    }
  }
  process.exit(0); // the cloud process has ended
}

main();
