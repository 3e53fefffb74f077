// Package release checks that the data directories, backups and archives written by
// released versions still open.
//
// Each zip file in testdata is named by a release's commit. It holds the three directories
// of a small cluster, since 0.2.0 backups of it, since 0.4.0 its archive, since 0.7.0 a
// cluster with disposable members, and since 0.12.0 the source of a mirror. To add a release,
// copy this package into a checkout of it and run:
//
//	go run ./internal/suite/release/mkfixture -dir closed
//	go run ./internal/suite/release/mkfixture -dir crashed -crash
//	zip -r RELEASE.zip closed crashed
//
// Then add the commit to .ci/releases. Existing fixtures are never regenerated.
package release

import (
	"bytes"
	"fmt"
	"path/filepath"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/transport"
)

// The contents of a fixture. Both topics hold Records records per partition.
const (
	LiveTopic    = "orders"
	DeletedTopic = "deleted" // deleted with a grace period
	Partitions   = 2
	Records      = 120
)

// Retention is the retention setting of both topics.
var Retention = stele.Retention{Bytes: 1 << 30}

// Configs returns the configurations of a fixture's nodes, on a new network.
// Journal files are small so that they rotate. The segment size is the one stored.
func Configs(dir string) []stele.Config {
	net := transport.NewNetwork(1, nil)
	peers := []stele.Peer{{Name: "c", Addr: "c:1"}, {Name: "b", Addr: "b:1"}, {Name: "a", Addr: "a:1"}}
	var configs []stele.Config
	for _, p := range peers {
		configs = append(configs, stele.Config{
			Cluster:        "fixture",
			Name:           p.Name,
			Dir:            filepath.Join(dir, p.Name),
			InitialMembers: peers,
			Transport:      net.Transport(p.Addr),
			JournalBytes:   64 << 10,
			DiskReserve:    -1,
		})
	}
	return configs
}

// Record returns the record that a fixture holds at an offset.
func Record(topic string, partition uint32, offset int) stele.Record {
	key := fmt.Appendf(nil, "%s/%d/%d", topic, partition, offset)
	r := stele.Record{
		Key:       key,
		Timestamp: time.UnixMilli(1_700_000_000_000 + int64(offset)),
		Headers:   []stele.Header{{Key: "n", Value: []byte{byte(offset)}}},
	}
	if n := offset % 16; n > 0 {
		r.Value = bytes.Repeat(key, n)
	}
	return r
}
