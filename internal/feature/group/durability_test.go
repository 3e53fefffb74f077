package group_test

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

// Property: G3, I4
func TestRecreatedTopicHasNoOffsets(t *testing.T) {
	run(t, 3, 1, func(t *testing.T, f *fixture) {
		f.write(3, 0)
		f.consume(3)
		old := f.join(stele.ConsumerConfig{})
		f.Kill(2)
		f.MetadataLeader()
		require.NoError(t, f.node().DeleteTopic(f.ctx, "orders"))
		f.create(stele.TopicConfig{Replicas: 2})
		f.write(10, 0)
		_, err := old.Poll(f.ctx)
		require.ErrorIs(t, err, stele.ErrTopicDeleted)
		f.Restart(2)
		f.Via = 2
		f.requireOffsets()
		f.consume(10)
	})
}

// Property: X6
func TestOffsetsSurviveUndelete(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(3, 0)
		f.consume(3)
		require.NoError(t, f.node().DeleteTopic(f.ctx, "orders", stele.WithGrace(time.Hour)))
		time.Sleep(time.Second)
		_, err := f.node().UndeleteTopic(f.ctx, "orders")
		require.NoError(t, err)
		f.requireOffsets(3)
	})
}

func TestIsolatedNodeDoesNotReportMissingGroup(t *testing.T) {
	run(t, 3, 1, func(t *testing.T, f *fixture) {
		f.join(stele.ConsumerConfig{Group: "other"})
		f.write(3, 0)
		f.Partition(2)
		f.MetadataLeader()
		f.consume(3)
		ctx, cancel := context.WithTimeout(f.ctx, time.Second)
		defer cancel()
		_, err := f.Node(2).DescribeGroup(ctx, "g")
		require.ErrorIs(t, err, stele.ErrRetry)
	})
}

// Property: G5
func TestOffsetsFollowClusterGrowth(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(3, 0)
		f.consume(3)
		f.Add()
		f.Add()
		time.Sleep(20 * time.Second)
		for i := range 3 {
			f.Kill(i)
			f.Via = f.MetadataLeader()
			f.requireOffsets(3)
			f.Restart(i)
			f.WaitReady()
		}
	})
}

var doomed = []byte("doomed")

// A lossyTransport keeps doomed records from one address.
type lossyTransport struct {
	transport.Transport
	addr string
}

func (l lossyTransport) Send(to string, class transport.Class, frame []byte) {
	if to != l.addr || !bytes.Contains(frame, doomed) {
		l.Transport.Send(to, class, frame)
	}
}

// The survivor has the group's offset, but not all the records below it.
//
// Property: G4
func TestForcedRecoverySkipsNothing(t *testing.T) {
	beforeStart := func(stele.Config) {}
	run(t, 3, 1, func(t *testing.T, f *fixture) {
		require.NoError(t, f.node().TransferLeadership(f.ctx, orders(0), "node-0"))
		f.write(3, 0)
		f.consume(3)
		f.value = doomed
		f.write(4, 0)
		f.consume(4)
		reader, err := f.node().NewTopicReader(f.ctx, stele.TopicReaderConfig{Topics: []string{"orders"}, Start: stele.FromEnd()})
		require.NoError(t, err)
		time.Sleep(time.Second)
		for i := range 3 {
			f.Kill(i)
		}
		beforeStart = func(survivor stele.Config) { testcluster.RecoverDir(t, survivor) }
		f.Restart(2)
		f.WaitReady()
		f.Via = 2
		f.write(10, 0)
		require.EqualValues(t, 3, f.consume(10)[0].Offset)
		f.consume(0)

		reader, err = f.node().NewTopicReader(f.ctx, stele.TopicReaderConfig{Topics: []string{"orders"}, Cursor: reader.Cursor()})
		require.NoError(t, err)
		for r, err := range reader.Records(f.ctx) {
			require.NoError(t, err)
			require.EqualValues(t, 3, r.Offset)
			break
		}
	}, func(cfg *stele.Config) {
		cfg.NoLeaderRebalance, cfg.Transport = true, lossyTransport{cfg.Transport, cfg.InitialMembers[2].Addr}
		beforeStart(*cfg)
	})
}

// A forgetfulTransport loses the first response to each request while lose is set.
type forgetfulTransport struct {
	transport.Transport
	lose *atomic.Bool
	lost *sync.Map
}

func (l forgetfulTransport) Call(ctx context.Context, addr, method string, request []byte) ([]byte, error) {
	lose := l.lose.Load() && method == "topic.request"
	response, err := l.Transport.Call(ctx, addr, method, request)
	if lose && err == nil {
		if _, repeated := l.lost.LoadOrStore(string(request), true); !repeated {
			return nil, errors.New("response lost")
		}
	}
	return response, err
}

// The commit completes a handover, and its response is lost.
func TestStoredCommitIsNotReportedAsRevoked(t *testing.T) {
	var lose atomic.Bool
	var lost sync.Map
	run(t, 2, 2, func(t *testing.T, f *fixture) {
		for f.Via = range 2 { // one of them does not lead the coordinator
			f.write(3, 0, 1)
			first := f.join(stele.ConsumerConfig{})
			f.poll(first, 6)
			second := f.join(stele.ConsumerConfig{})
			time.Sleep(time.Second)
			lose.Store(true)
			require.NoError(t, first.Commit(f.ctx))
			lose.Store(false)
			end := stele.Offset(3 * (f.Via + 1))
			f.requireOffsets(end, end)
			f.pollNothing(second)
			require.NoError(t, errors.Join(first.Close(f.ctx), second.Close(f.ctx)))
		}
		responses := 0
		for range lost.Range {
			responses++
		}
		require.NotZero(t, responses)
	}, func(cfg *stele.Config) { cfg.Transport = forgetfulTransport{cfg.Transport, &lose, &lost} })
}
