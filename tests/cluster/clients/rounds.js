// The Node.js client of libraries.rs. It runs rounds with the named library until it is killed.
const [library, port] = process.argv.slice(-2);
const url = `redis://127.0.0.1:${port}`;

async function main() {
  const isIoredis = library === "ioredis";
  const client = isIoredis ? new (require(library).Redis)(url) : require(library).createClient({ url });
  // Both libraries require this listener.
  client.on("error", () => {});
  if (!isIoredis) await client.connect();
  for (let n = 0; ; n++) {
    try {
      await client.incr(`${n}:single`);
      const pipeline = (isIoredis ? client.pipeline() : client.multi()).incr(`${n}:first`).incr(`${n}:second`);
      if (isIoredis) {
        for (const [error] of await pipeline.exec()) if (error) throw error;
      } else {
        await pipeline.execAsPipeline();
      }
      console.log("ok");
    } catch (error) {
      console.log(String(error).split("\n")[0]);
    }
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}

main();
