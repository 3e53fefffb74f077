// Package sim runs whole raft groups in one goroutine under a virtual clock, injects faults
// around them, and checks their invariants after every step.
//
// The groups use the production raftlog.Core. Its surroundings are simulated, and one seed
// determines all timing, ordering and failures:
//
//	         proposals, reads, transfers
//	                    |
//	network --msg--> [ Core ] --frames--> journal disk   one round at a time, synced late,
//	drops, doubles,     |                                slow, stalled; a crash keeps the
//	delays, reorders,   | committed                      unsynced round or loses it
//	cuts, and sends     v
//	very old messages  applier --> partition log         a crash cuts it at its checkpoint
//	                    |
//	                 state machine: a chain of hashes
//
// With Options.Members, replicas are added and removed. They start empty, get snapshots outside
// raft, and vote. Once a leader has confirmed its removal, a replica either keeps running or is
// destroyed. Old snapshots are redelivered like old messages.
//
// Nodes crash, lose power, pause, tick fast or slow, and may batch their effects. In three runs
// of four they detect a stalled or full disk and report it to their cores. The kinds of faults
// are random too: some runs have many and some one, because faults that are always on hide each
// other.
//
// The checker (checks.go and history.go) keeps the history of every group. Each check names its
// property in ../properties.md: R1 to R14, R16 to R22, R24 to R26, R29, R30. All checks are
// incremental, and logs are compared by chained hashes, so the cost of a step does not depend
// on their length.
//
// A run is a pure function of its seed and Options: the same seed gives the
// same trace (L5), if crypto/rand, from which raft draws its election
// timeouts, is made repeatable (testing/cryptotest.SetGlobalRandom).
//
// Mutants test the checker. Each is a named bug around the Core, and must be detected within a
// budget of seeds.
//
// TestSearch complements the random runs with a bounded exhaustive search; see
// search_test.go.
//
// Nothing here starts a goroutine, reads a clock or touches a file.
package sim
