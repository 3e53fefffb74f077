package logcopy_test

import (
	"bytes"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// sendAs sends a batch of one record to a partition's leader, as a producer.
func sendAs(n *rig.Node, top metastore.Topic, p topic.ProducerBatch, value string) (storage.Offset, error) {
	t := n.Cluster.T
	t.Helper()
	batch := rig.Encode(batch.Info{Incarnation: top.Incarnation, Producer: p}, time.Now(), rig.Record(value))
	response, err := n.Topics.HandleCall(t.Context(), 99, "topic.produce", wire.EncodeProduce(wire.Address{Incarnation: top.Incarnation}, 0, batch))
	require.NoError(t, err)
	return request.DecodeWith(wire.DecodeProduced, response)
}

// The copy of a trimmed log includes the producer state. As leader, the new replica recognizes
// every batch and epoch.
//
// Property: R24, P4
func TestLogCopyIncludesProducerState(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.StartForMoves(t, 4, 1, nil)
		c.WaitCaughtUp()
		top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Retention: metastore.Retention{Bytes: 2 << 20}})
		require.NoError(t, err)
		to := c.Off("orders", 0)
		leader := c.Leader("orders", 0)
		sent := func(n *rig.Node, p topic.ProducerBatch, value string) storage.Offset {
			t.Helper()
			got, err := sendAs(n, top, p, value)
			require.NoError(t, err)
			return got
		}
		early := sent(leader, topic.ProducerBatch{ID: 77, Epoch: 5}, "early")
		sent(leader, topic.ProducerBatch{ID: 78, Epoch: 3}, "replaced")
		sent(leader, topic.ProducerBatch{ID: 78, Epoch: 4}, "replacing")
		load := c.Node(2).ProduceSteadily(t, "orders", 0, 20_000)
		rig.Pass(2 * time.Second)
		load.End(t)
		log := func(id raftlog.NodeID) *storage.Log { return c.Node(id).Group(top.Incarnation, 0).Log() }
		rig.Settle(t, "its front is gone", func() bool { return log(leader.ID).Start().Offset > 10 })
		rig.Pass(10 * time.Second) // let it settle
		late := sent(leader, topic.ProducerBatch{ID: 77, Epoch: 5, First: 1}, "late")
		state := log(leader.ID).Position()
		require.Greater(t, state.LastIndex, state.AuxIndex, "the last batch is behind the state")

		from := slices.DeleteFunc(c.On("orders", 0), func(id raftlog.NodeID) bool { return id == leader.ID })[0]
		require.NoError(t, c.Node(to).Topics.MoveReplica(t.Context(), rig.At("orders", 0), from, to))
		c.Moved("orders", 0)
		c.AwaitConf(t, top, 0)
		require.EqualValues(t, 1, c.Node(to).Topics.Stats().Fills)
		require.Positive(t, log(to).Start().Offset)
		require.Equal(t, state.AuxIndex, log(to).Position().AuxIndex)
		of := func(id raftlog.NodeID) []byte {
			data, err := log(id).ReadAux(state.AuxIndex)
			require.NoError(t, err)
			return data
		}
		require.Equal(t, of(leader.ID), of(to))

		c.MakeLeader(top, to)
		for _, restarted := range []bool{false, true} {
			if restarted {
				c.Crash(to, simfs.Strict)
				c.Start(to)
				c.MakeLeader(top, to)
			}
			n := c.Node(to)
			require.Equal(t, early, sent(n, topic.ProducerBatch{ID: 77, Epoch: 5}, "early"), "of before the state")
			require.Equal(t, late, sent(n, topic.ProducerBatch{ID: 77, Epoch: 5, First: 1}, "late"), "of behind it")
			_, err = sendAs(n, top, topic.ProducerBatch{ID: 78, Epoch: 3, First: 1}, "replaced")
			var fenced *topic.FencedError
			require.ErrorAs(t, err, &fenced)
			require.Equal(t, topic.FencedError{Producer: 78, Epoch: 3, Current: 4}, *fenced)
			_, err = sendAs(n, top, topic.ProducerBatch{ID: 77, Epoch: 5, First: 9}, "too early")
			require.ErrorAs(t, err, new(*topic.OutOfOrderError))
		}
		next := log(to).NextOffset()
		require.Equal(t, next, sent(c.Node(to), topic.ProducerBatch{ID: 77, Epoch: 5, First: 2}, "new"))
		require.Equal(t, next+1, sent(c.Node(to), topic.ProducerBatch{ID: 78, Epoch: 4, First: 1}, "new"))
	})
}

// A copy whose snapshot does not match its declared index is discarded, and another sender is
// used.
//
// Property: R24
func TestLogCopyRejectsMismatchedSnapshot(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.StartForMoves(t, 4, 1, nil)
		top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.NoError(t, err)
		load := c.Node(2).ProduceSteadily(t, "orders", 0, 40_000)
		rig.Pass(time.Second)
		want := load.End(t)
		to, liar := c.Off("orders", 0), c.Leader("orders", 0).ID
		aux := c.Node(liar).Group(top.Incarnation, 0).Log().Position().AuxIndex
		require.Greater(t, aux, storage.Index(1))
		var wrong, ended atomic.Int64
		c.OnStream(func(from, _ raftlog.NodeID, w io.Writer) io.Writer {
			if from != liar {
				return w
			}
			return changeFill(w, func(aux *storage.Index) { *aux--; wrong.Add(1) }, func() { ended.Add(1) })
		})
		require.NoError(t, c.Node(to).Topics.MoveReplica(t.Context(), rig.At("orders", 0), c.On("orders", 0)[2], to))
		c.Moved("orders", 0)
		c.AwaitConf(t, top, 0)
		require.Positive(t, wrong.Load())
		require.Positive(t, ended.Load(), "it gave all")
		rig.RequireOn(t, c.Node(to), top, 0, want)
		require.Equal(t, aux, c.Node(to).Group(top.Incarnation, 0).Log().Position().AuxIndex)
		require.True(t, slices.ContainsFunc(c.Node(to).Topics.Status(), func(s topic.PartitionStatus) bool { return s.Topic == "orders" && s.Err == nil }))
	})
}

// changeFill returns a writer of log copy messages that alters the snapshot index in the cut,
// and calls ended after the last message.
func changeFill(w io.Writer, change func(aux *storage.Index), ended func()) io.Writer {
	return &fillChanger{w: w, change: change, ended: ended}
}

type fillChanger struct {
	w      io.Writer
	buf    []byte
	change func(aux *storage.Index)
	ended  func()
}

func (f *fillChanger) Write(b []byte) (int, error) {
	f.buf = append(f.buf, b...)
	for {
		in := bytes.NewReader(f.buf)
		kind, body, err := wire.ReadFill(in, nil)
		if err != nil {
			return len(b), nil // incomplete message
		}
		f.buf = f.buf[len(f.buf)-in.Len():]
		if kind == wire.FillIsCut {
			cut, err := wire.DecodeFillCut(body)
			if err != nil {
				return 0, err
			}
			f.change(&cut.Aux)
			body = cut.Encode()
		}
		if err := wire.WriteFill(f.w, kind, body); err != nil {
			return 0, err
		}
		if kind == wire.FillEnd {
			f.ended()
		}
	}
}
