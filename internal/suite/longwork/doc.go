// Package longwork tests that long work finishes while ordinary things happen.
//
// In most tests a backup or a copy takes milliseconds. For users it takes hours, so work that starts over at each
// deploy, or follows the end of a busy log, never finishes. This suite slows a rate, a disk, a link or the program's own
// code until an operation takes minutes of virtual time. It measures the undisturbed length, and then runs the operation
// again with each event, which recurs several times within that length.
//
// Each pair must give a correct result within three times the undisturbed length. The exceptions must be listed under
// "Long operations" in docs/cluster.md, and must finish once their event has stopped.
//
// Most pairs are in the long suite. This command runs one of them, and logs its length:
//
//	STELE_LONG=1 go test -tags integration ./internal/suite/longwork -v -run 'TestPairs/rebuild/restarts'
package longwork
