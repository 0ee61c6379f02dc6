// Does work for as long as it holds the lock "report". Start it twice: VSYNC_URL=unix://PATH node example.mjs
// On another host, use VSYNC_URL='vsync://HOST?key=FILE'.
// Then take the lock away with `dlm break report --fence TOKEN`, or stop the daemon.
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "./dlm.mjs";

const client = await connect();
const lock = await client.lock("report");
console.log(`got the lock with token ${lock.fence}`);
try {
  for (let step = 1; lock.valid; step++) {
    console.log(`step ${step}`); // a real program writes here, and passes lock.fence to its storage
    await sleep(1000, null, { signal: lock.signal }); // fetch() and many other APIs also accept a signal
  }
} catch (error) {
  if (!lock.signal.aborted) throw error;
} finally {
  await lock.release();
  client.close();
}
console.log(`stopped the work (${lock.signal.reason.message})`);
process.exitCode = 1;
