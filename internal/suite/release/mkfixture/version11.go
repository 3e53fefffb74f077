package main

import (
	"bytes"
	"os"
	"path/filepath"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/suite/release"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/mirror"
)

// version11 adds the state of release's version11.go.
func (w writer) version11() {
	device := must(release.OpenDevice(w.ctx, w.dir))
	check(device.WaitReady(w.ctx))

	var file bytes.Buffer
	must(backup.Write(w.ctx, device.Node, &file, backup.Config{Topics: []string{release.MirroredTopic}}))
	check(device.DeleteTopic(w.ctx, release.MirroredTopic))
	must(backup.Restore(w.ctx, device.Node, backup.RestoreConfig{}, &file))

	must(device.CreateTopic(w.ctx, release.RefusedTopic, stele.TopicConfig{Partitions: 1}))
	must(w.node.CreateTopic(w.ctx, release.RefusedTopic, stele.TopicConfig{Partitions: 1, Compact: true}))
	must(must(device.NewProducer(stele.ProducerConfig{})).Produce(w.ctx, release.RefusedTopic, stele.Record{}))

	stop := device.MirrorTo(w.ctx, w.node, release.RefusedTopic)
	await(func() bool {
		sources := must(mirror.Sources(w.ctx, w.node, release.RefusedTopic))
		return len(sources) == 1 && sources[0].Stopped != ""
	})
	stop()

	check(device.Close(w.ctx))
	check(os.WriteFile(filepath.Join(w.dir, release.Version11File), nil, 0o644))
}
