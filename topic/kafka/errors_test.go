package kafka

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// Java's consumer throws an IllegalStateException for a code that it does not expect of a fetch, such as a timeout.
func TestFetchCodesAreThoseThatConsumersExpect(t *testing.T) {
	for err, want := range map[error]int16{
		nil:                               0,
		io.ErrUnexpectedEOF:               errStorage,
		raftlog.ErrClosed:                 errStorage,
		topic.ErrCorruptBatch:             errStorage,
		&topic.TooLargeError{}:            errStorage,
		&topic.OutOfRangeError{}:          errOffsetOutOfRange,
		&raftlog.NotLeaderError{Group: 2}: errNotLeader,
		topic.ErrTopicDeleted:             errUnknownTopicOrPartition,
		errTopicDenied:                    errTopicAuthorizationFailed,
	} {
		require.Equal(t, want, fetchCodeOf(err), "%v", err)
	}
}

func TestACommitThatIsTooLargeHasTheCodeOfCommits(t *testing.T) {
	require.Equal(t, errInvalidCommitOffsetSize, commitCodeOf(&topic.TooLargeError{Record: -1}))
}

func TestAnInvalidTopicNameHasNoOffset(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		req := &kmsg.OffsetFetchRequest{Group: "g", Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "a b", Partitions: []int32{0}}}}
		p := f.dial(0).do(req).(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0]
		require.Equal(t, outcome{-1, 0}, outcome{p.Offset, p.ErrorCode})
	})
}

// Java's admin client retries only the code of the group.
func TestOffsetDeleteFailsAsAWholeWithoutMetadata(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		s := f.serve(Config{}, 0)
		require.Equal(t, []int16{0}, f.dial(0).commitAll(1, 1))

		c := &call{conn: &conn{server: s, gate: f.Node(0).Internals().Gate}, caughtUp: new(io.ErrUnexpectedEOF)}
		var resp kmsg.OffsetDeleteResponse
		c.offsetDelete(f.ctx, &kmsg.OffsetDeleteRequest{Group: "g", Topics: []kmsg.OffsetDeleteRequestTopic{
			{Topic: "new", Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{}}},
		}}, &resp)
		require.Equal(t, errCoordinatorNotAvailable, resp.ErrorCode)
	})
}

// Clients take TOPIC_ALREADY_EXISTS to mean that Metadata will soon list the topic.
func TestCreateTopicsSaysWhatHoldsAName(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		s := f.serve(Config{}, 0)
		c := f.dial(0)
		requireRefused := func(name string, code int16, says string) {
			t.Helper()
			for _, validateOnly := range []bool{false, true} {
				began := time.Now()
				req := &kmsg.CreateTopicsRequest{ValidateOnly: validateOnly, Topics: []kmsg.CreateTopicsRequestTopic{creation(name, "")}}
				out := c.do(req).(*kmsg.CreateTopicsResponse).Topics[0]
				require.Equal(t, code, out.ErrorCode, "%s, validate only: %v", name, validateOnly)
				require.Contains(t, *out.ErrorMessage, says)
				require.Less(t, time.Since(began), time.Second)
			}
		}
		remove := func() int16 { return c.do(deleteRequest("t")).(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode }

		requireRefused("t", errTopicAlreadyExists, "exists")
		requireRefused("T", errInvalidTopic, "only in case")

		f.Write("t", 0, valuesOf(1, 1)...)
		require.Zero(t, remove())
		require.Equal(t, errUnknownTopicOrPartition, remove(), "a retried deletion")
		requireRefused("t", errPolicyViolation, "`stele delete -topic t -grace 0`")
		requireRefused("T", errPolicyViolation, "`stele delete -topic t -grace 0`")

		f.OK(f.Node(0).UndeleteTopic(f.ctx, "t"))
		require.Len(t, f.Read("t"), 1, "the second deletion has not ended the grace period")

		require.Zero(t, remove())
		require.NoError(t, f.Node(0).DeleteTopic(f.ctx, "t", stele.WithGrace(0)))
		require.Zero(t, c.createTopic("t", ""))

		f.OK(s.env.Meta.StageTopic(f.ctx, "restored", stele.TopicConfig{}))
		requireRefused("restored", errPolicyViolation, "`stele delete -topic restored`")
	}, func(cfg *stele.Config) { cfg.DeleteGrace = 72 * time.Hour })
}
