// Use a pool with @grpc/grpc-js; see docs/guides/protocols/grpc.md. There is no retry code: the channel retries.
//
//   client.js DATA_DIR sign KEY FILE   create KEY, sign FILE, write KEY.der and KEY.sig
//   client.js DATA_DIR load [KEY]      create keys and sign, or only sign with KEY, until standard input closes
"use strict";

const { createHash, randomUUID } = require("node:crypto");
const fs = require("node:fs");
const path = require("node:path");
const readline = require("node:readline");
const { promisify } = require("node:util");
const grpc = require("@grpc/grpc-js");
const protoLoader = require("@grpc/proto-loader");

const TIMEOUT_MS = 60_000;
const WORKERS = 8;
const SIGNATURES_PER_KEY = 20;

const definitions = protoLoader.loadSync(
  ["mhsm/keys/v1/keys.proto", "mhsm/crypto/v1/crypto.proto", "google/rpc/error_details.proto"],
  { includeDirs: [path.join(__dirname, "../protos")], defaults: true },
);
const { mhsm } = grpc.loadPackageDefinition(definitions);

// Returns the channel arguments for the pool's single gRPC port, from the files of --export-ca.
function withToken(read, target, token) {
  const headers = new grpc.Metadata();
  headers.set("authorization", `Bearer ${token}`);
  const credentials = grpc.credentials.combineChannelCredentials(
    grpc.credentials.createSsl(read("mhsm-ca.crt")),
    grpc.credentials.createFromMetadataGenerator((_, callback) => callback(null, headers)),
  );
  return { target, credentials, options: JSON.parse(read("mhsm-grpc.json")).grpc_js_short_keepalive_options };
}

// Returns the channel arguments for all partitions, from the data directory.
function withCertificate(read) {
  const { target, grpc_js_short_keepalive_options: options } = JSON.parse(read("connection.json")).grpc;
  const credentials = grpc.credentials.createSsl(
    read("pki/client-ca.crt"),
    read("clients/application.key"),
    read("clients/application.crt"),
  );
  return { target, credentials, options };
}

// Returns clients that share one channel, with the settings that the pool publishes.
function connect(directory) {
  const read = (name) => fs.readFileSync(path.join(directory, name));
  const { MHSM_GRPC_TARGET: address, MHSM_TOKEN: token = "" } = process.env;
  const { target, credentials, options } = address ? withToken(read, address, token) : withCertificate(read);
  const keys = new mhsm.keys.v1.KeyService(target, credentials, options);
  const crypto = new mhsm.crypto.v1.CryptoService(target, credentials, { channelOverride: keys.getChannel() });
  return { keys, crypto };
}

function call(client, method, request) {
  return promisify(client[method]).call(client, request, { deadline: Date.now() + TIMEOUT_MS });
}

// Creates a P-256 key; fails if it exists. The request ID makes a retry safe.
async function createKey(pool, keyId) {
  const request = { keyId, keyType: "KEY_TYPE_EC", curve: "CURVE_P256", mustNotExist: true, requestId: randomUUID() };
  return (await call(pool.keys, "CreateKey", request)).key;
}

// Returns an ES256 signature as r || s.
async function sign(pool, name, data) {
  const request = { name, algorithm: "ES256", digests: [createHash("sha256").update(data).digest()] };
  return (await call(pool.crypto, "Sign", request)).signatures[0];
}

// Converts a P-256 signature from r || s to the DER that OpenSSL expects.
function toDer(signature) {
  const body = [signature.subarray(0, 32), signature.subarray(32)].flatMap((half) => {
    const bytes = [0, ...half]; // the leading zero stays only if the sign bit needs it
    while (bytes[0] === 0 && bytes[1] < 0x80) bytes.shift();
    return [0x02, bytes.length, ...bytes];
  });
  return Buffer.from([0x30, body.length, ...body]);
}

// Returns the status code and the pool's reason; errors of gRPC itself have only a message.
function describe(error) {
  if (!error.metadata) return error.message;
  const [status] = error.metadata.get("grpc-status-details-bin");
  const details = status ? definitions["google.rpc.Status"].deserialize(status).details : [];
  const info = details.find((detail) => detail.type_url.endsWith("/google.rpc.ErrorInfo"));
  const reason = info ? definitions["google.rpc.ErrorInfo"].deserialize(info.value).reason : error.details;
  return `${grpc.status[error.code]}: ${reason}`;
}

// Signs a file with a new key, then shows a typed error.
async function signFile(pool, keyId, file) {
  const data = fs.readFileSync(file);
  const key = await createKey(pool, keyId);
  const signature = toDer(await sign(pool, key.name, data));
  fs.writeFileSync(`${keyId}.der`, key.publicKeyDer, { flag: "wx" });
  fs.writeFileSync(`${keyId}.sig`, signature, { flag: "wx" });
  console.log("signed with", key.name);
  await sign(pool, "keys/no-such-key", data).catch((error) => console.log("expected error:", describe(error)));
}

// Prints the counts for each line of standard input, and once more when it closes.
async function load(pool, keyId) {
  const counts = { keys: 0, signatures: 0 };
  const count = (outcome) => (counts[outcome] = (counts[outcome] ?? 0) + 1);
  let stop = false;

  async function work() {
    while (!stop) {
      try {
        if (keyId) {
          await sign(pool, `keys/${keyId}`, "load");
          count("signatures");
          continue;
        }
        const key = await createKey(pool, `load-node-${randomUUID()}`);
        count("keys");
        for (let i = 0; i < SIGNATURES_PER_KEY; i++) {
          await sign(pool, key.name, "load");
          count("signatures");
        }
      } catch (error) {
        count(describe(error));
      }
    }
  }

  const workers = Array.from({ length: WORKERS }, work);
  for await (const _ of readline.createInterface({ input: process.stdin })) console.log(JSON.stringify(counts));
  stop = true;
  await Promise.all(workers);
  console.log(JSON.stringify(counts));
}

async function main(directory, mode, ...rest) {
  if (mode === "sign" && rest.length === 2) return signFile(connect(directory), ...rest);
  if (mode === "load" && rest.length <= 1) return load(connect(directory), ...rest);
  throw new Error("usage: client.js DATA_DIR (sign KEY FILE | load [KEY])");
}

main(...process.argv.slice(2)).catch((error) => {
  console.error(describe(error));
  process.exit(1);
});
