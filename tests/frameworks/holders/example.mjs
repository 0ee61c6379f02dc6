// The holder program of test_remote_holders.py, written with the example client.
import { readFileSync } from "node:fs";
import { connect } from "../../../configs/examples/nodejs/dlm.mjs";

const [host, port, keyFile, ...names] = process.argv.slice(2);
const client = await connect(`vsync://${host}:${port}?key=${encodeURIComponent(keyFile)}`);
const now = () => Math.round(parseFloat(readFileSync("/proc/uptime", "latin1")) * 1e6);

setInterval(() => client.lock("errand", { timeoutMs: 0 }).then((lock) => lock.release(), () => {}), 100);
for (const name of names) {
  client.lock(name).then((lock) => {
    setInterval(() => console.log(`${now()} ${name} ${lock.fence} ${lock.valid ? "valid" : "lost"}`), 20);
  });
}
