"""The developers' tools: simulators, storms and benchmarks. The wheel does not have them."""
