package main

import (
	"os"
	"path/filepath"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/suite/release"
	"github.com/stelelog/stele/topic/archive"
)

// version7 adds the state of release's version7.go.
func (w writer) version7() {
	must(w.node.EnsureTopic(w.ctx, release.LettersTopic, stele.TopicConfig{}))
	must(w.node.EnsureTopic(w.ctx, release.DeadLettersTopic, stele.TopicConfig{}))
	q := must(w.node.EnsureQueue(w.ctx, release.LettersTopic, release.Queue, stele.QueueConfig{DeadLetter: release.DeadLettersTopic}))

	// One at a time, so that each letter has the offset of its record.
	for i := range release.Letters {
		w.produce(release.LettersTopic, i, i+1)
		check(q.Reject(w.ctx, must(q.Receive(w.ctx, 1))...))
		await(func() bool { return must(q.CountLetters(w.ctx)) == i+1 })
	}
	check(q.DiscardLetter(w.ctx, 1))
	must(q.RedriveLetter(w.ctx, 2))

	dir := filepath.Join(w.dir, release.ArchiveDir)
	check(os.MkdirAll(dir, 0o755))
	check(archive.Init(w.ctx, archive.Dir(dir), "fixture"))
	check(os.WriteFile(filepath.Join(w.dir, release.Version7File), nil, 0o644))
}
