// Package membench benchmarks the memory use of a cluster while a restarted node
// catches up, and other costs of a node. Most nodes run in their own process, with
// the default configuration.
// It requires Linux, and free space in TMPDIR of about four times the backlog.
//
//	go test -tags integration ./internal/bench/membench -run '^$' -bench 'CatchUp/32x32MiB' -benchtime 1x
package membench
