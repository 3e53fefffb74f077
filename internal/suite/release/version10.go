package release

import (
	"context"
	"path/filepath"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/mirror"
	"github.com/stelelog/stele/transport"
)

// What fixtures have since release 0.12.0, with cluster version 10. It was written before the stages
// of version6.go, so Version6Backup and the archive's points hold it.
//
// DeviceDir holds a single node whose MirroredTopic has Few records. A mirror has copied the first
// half of them to the topic of that name in the fixture's cluster.
const (
	DeviceDir     = "device"
	MirroredTopic = "mirrored"
)

// A Device is the node in a fixture's DeviceDir.
type Device struct {
	*stele.Node
	network *transport.Network
}

const deviceAddr = "device:1"

// OpenDevice opens or creates the device of the fixture in dir.
func OpenDevice(ctx context.Context, dir string) (Device, error) {
	network := transport.NewNetwork(1, nil)
	node, err := stele.Open(ctx, stele.Config{
		Cluster:        "device",
		Name:           "device",
		Dir:            filepath.Join(dir, DeviceDir),
		InitialMembers: []stele.Peer{{Name: "device", Addr: deviceAddr}},
		Transport:      network.Transport(deviceAddr),
		JournalBytes:   64 << 10,
		DiskReserve:    -1,
	})
	return Device{node, network}, err
}

// MirrorTo copies a topic to the cluster of node. stop ends the mirror, and waits for that.
func (d Device) MirrorTo(ctx context.Context, node *stele.Node, topic string) (stop func()) {
	remote := mirror.Dial(stele.ClientConfig{
		Cluster:   "device",
		Addrs:     []string{deviceAddr},
		Transport: d.network.Transport("mirror:1"),
	})

	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = remote.Pull(ctx, node, mirror.Config{Topic: topic}) // the callers check what arrives
	}()

	return func() {
		remote.Close()
		<-done
	}
}
