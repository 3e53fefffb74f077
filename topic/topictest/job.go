package topictest

import (
	"math/rand/v2"
	"strconv"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/topic/group"
	"github.com/stelelog/stele/topic/queue"
)

// Job returns a job with the contents of r, for a unit test of a handler that uses kv.Store.Once or kv.Store.Worker. Each
// result is another job. To test a second delivery, pass the same result again. No queue accepts its receipt.
func Job(r stele.Record) stele.QueueMessage {
	job := stele.QueueMessage{Record: r, Attempt: 1}
	queue.Internals(&job).Source = newSource(ident.Queue)
	return job
}

// ConsumerRecord is like [Job] for the handler of a consumer group. No consumer can commit the result.
func ConsumerRecord(r stele.Record) stele.ConsumerRecord {
	delivered := stele.ConsumerRecord{Record: r}
	group.Internals(&delivered).Source = newSource(ident.Group)
	group.Internals(&delivered).After.Offset = 1
	return delivered
}

// newSource returns the source of one record. Its name and its era are random, so that no other record has its identity
// at any cluster version.
func newSource(kind ident.Kind) *ident.Source {
	id := rand.Uint64()
	return ident.NewFixedSource(ident.Reader{Kind: kind, Name: "topictest-" + strconv.FormatUint(id, 16)}, era.ID(id))
}
