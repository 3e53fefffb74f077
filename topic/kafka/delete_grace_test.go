package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
)

func TestDeleteTopicsTakesTheGraceOfTheOtherMembers(t *testing.T) {
	allButTheFirst := func(cfg *stele.Config) {
		if cfg.Name != "node-0" {
			cfg.DeleteGrace = time.Hour
		}
	}

	run(t, 3, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		other := f.Create("other", stele.TopicConfig{})

		req := &kmsg.DeleteTopicsRequest{Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: new("t")}, {TopicID: other.Incarnation}}}
		deleted := f.dial(0).do(req).(*kmsg.DeleteTopicsResponse).Topics
		require.Len(t, deleted, 2)
		for _, out := range deleted {
			require.Zero(t, out.ErrorCode)
			f.OK(f.Node(0).UndeleteTopic(f.ctx, *out.Topic))
		}
	}, allButTheFirst)
}
