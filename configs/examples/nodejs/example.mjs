// Works for as long as it has the lock "report". Start it twice: VSYNC_URL=unix://PATH node example.mjs
// Then take the lock away with `dlm break report`, or stop the daemon.
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "./dlm.mjs";

const client = await connect();
const lock = await client.lock("report");
console.log(`got the lock with token ${lock.fence}`);
try {
  for (let step = 1; lock.valid; step++) {
    console.log(`step ${step}`); // a real program writes here, and gives lock.fence to its storage
    await sleep(1000, null, { signal: lock.signal }); // fetch() and many others take a signal, too
  }
} catch (error) {
  if (!lock.signal.aborted) throw error;
} finally {
  await lock.release();
  client.close();
}
console.log(`stopped the work (${lock.signal.reason.message})`);
process.exitCode = 1;
