package main

import (
	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/suite/release"
)

// version10 adds the state of release's version10.go.
func (w writer) version10() {
	const copied = release.Few / 2
	device := must(release.OpenDevice(w.ctx, w.dir))
	for _, node := range []*stele.Node{device.Node, w.node} {
		must(node.CreateTopic(w.ctx, release.MirroredTopic, stele.TopicConfig{Partitions: 1}))
	}

	source := writer{w.ctx, w.dir, device.Node, must(device.NewProducer(stele.ProducerConfig{}))}
	source.produce(release.MirroredTopic, 0, copied)

	stop := device.MirrorTo(w.ctx, w.node, release.MirroredTopic)
	await(func() bool { return must(w.node.Offsets(w.ctx, release.MirroredTopic))[0].End == copied })
	stop()

	source.produce(release.MirroredTopic, copied, release.Few)
	check(device.Close(w.ctx))
}
