// Package programs runs random programs on whole clusters, in virtual time. A seed draws the
// configuration, the faults and the workloads. The package has tests only.
//
// A program has two parts, each on a cluster of its own:
//
//	part    what happens                           what is checked
//	steps   nodes join, leave, fail and return     safety: each workload's history
//	outage  a few faults are held for ten minutes  progress: each probe that the oracle promises
//
// The engine is in programs_test.go, steps_test.go, crashes_test.go and end_test.go for the first
// part, and in outage_test.go and oracle_test.go for the second. To cover a new feature, give it a
// file with a workload, listed in workloads_test.go, and a probe, listed in probes_test.go.
//
// TestMembershipPrograms describes the flags.
package programs
