// Package scalebench measures clusters with many partitions. The benchmark runs three
// nodes in one process, with default settings, loopback TCP and files in TMPDIR:
//
//	go test -tags integration ./internal/bench/scalebench -run '^$' -bench Partitions -benchtime 1x
package scalebench
