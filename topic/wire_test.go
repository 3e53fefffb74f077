package topic_test

import (
	"context"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

var rewriteWire = flag.Bool("rewrite-wire", false, "write the golden file of the calls anew")

// someErrors returns errors that responses can carry.
func someErrors() []error {
	return []error{
		topic.ErrTopicIncarnationMismatch, topic.ErrSealed, topic.ErrCorruptBatch, topic.ErrUnknownProducer,
		topic.ErrOverloaded, topic.ErrPartitionClosed, topic.ErrNotReadable, topic.ErrTopicDeleted, topic.ErrNoReplica,
		&topic.TooLargeError{Record: -1, Size: 2, Max: 1},
		&topic.OutOfRangeError{Offset: 7, Start: 1, End: 5},
		&topic.BehindError{Seen: 9, HighWatermark: 4},
		&topic.FencedError{Producer: 3, Epoch: 1, Current: 2},
		&topic.OutOfOrderError{Producer: 3, Epoch: 1, First: 9, Next: 8},
		&topic.OutOfOrderError{Producer: 3, Epoch: 1, First: 7, Next: 8},
		&raftlog.NotLeaderError{Group: 2, Leader: 21, Node: 1},
		&raftlog.DiskFullError{Left: 5, Reserve: 100},
		raftlog.Unknown(raftlog.ErrLeadershipLost),
		raftlog.Retry(errors.New("something else")),
		raftlog.Refused(errors.New("something else")),
		raftlog.Unknown(&raftlog.NotLeaderError{Group: 2}),
		fmt.Errorf("in the middle: %w", topic.ErrSealed),
		errors.New("without an outcome"),
		topic.ErrRetired, partition.ErrSuperseded, request.ErrUndeleting, wire.ErrTrimmed,
	}
}

func TestErrorsSurviveTheTrip(t *testing.T) {
	for _, want := range someErrors() {
		got := topic.DecodeResponse(topic.EncodeError(want))
		require.Equal(t, want.Error(), got.Error())
		require.Equal(t, raftlog.OutcomeOf(want), raftlog.OutcomeOf(got), "%v", want)
		rig.OneOutcome(t, got)
	}
	var order *topic.OutOfOrderError
	require.ErrorAs(t, topic.DecodeResponse(topic.EncodeError(&topic.OutOfOrderError{First: 7, Next: 8, Producer: 5})), &order)
	require.Equal(t, topic.ProducerID(5), order.Producer)
	var leader *raftlog.NotLeaderError
	require.ErrorAs(t, topic.DecodeResponse(topic.EncodeError(&raftlog.NotLeaderError{Node: 3})), &leader)
	require.Equal(t, storage.NodeID(3), leader.Node)
	var full *raftlog.DiskFullError
	require.ErrorAs(t, topic.DecodeResponse(topic.EncodeError(&raftlog.DiskFullError{Left: 5, Reserve: 100})), &full)
	require.Equal(t, raftlog.DiskFullError{Left: 5, Reserve: 100}, *full)
	require.ErrorIs(t, topic.DecodeResponse(topic.EncodeError(topic.ErrSealed)), topic.ErrSealed)
}

// releasedTexts has the wording in the golden file of errors that were reworded since. Peers
// identify an error by its code and only display its text.
var releasedTexts = map[error]string{
	topic.ErrOverloaded:     "topic: the partition: raftlog: overloaded: too many bytes wait to be applied",
	partition.ErrSuperseded: "topic: a later deletion was heard of, or this one was taken back",
	request.ErrUndeleting:   "topic: the topic is being brought back",
	wire.ErrTrimmed:         "topic: it is not kept any more",
}

// textError replaces the text of an error.
type textError struct {
	err  error
	text string
}

func (e textError) Error() string { return e.text }

func (e textError) Unwrap() error { return e.err }

// wireGolden returns every request and response, for comparison with the released encoding.
func wireGolden() string {
	var b strings.Builder
	for _, call := range topic.WireExamples(someIncarnation) {
		fmt.Fprintf(&b, "%s %s\n", call.Name, hex.EncodeToString(call.Bytes))
	}
	for _, err := range someErrors() {
		if text, ok := releasedTexts[err]; ok {
			err = textError{err, text}
		}
		fmt.Fprintf(&b, "error %s\n", hex.EncodeToString(topic.EncodeError(err)))
	}
	return b.String()
}

func TestCallsKeepTheirFormat(t *testing.T) {
	path := filepath.Join("testdata", "calls.v1")
	if *rewriteWire {
		require.NoError(t, os.WriteFile(path, []byte(wireGolden()), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), wireGolden())
}

// Property: S11
func FuzzCalls(f *testing.F) {
	for _, call := range topic.WireExamples(someIncarnation) {
		f.Add(call.Bytes)
	}
	for _, err := range someErrors() {
		f.Add(topic.EncodeError(err))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, err := range topic.DecodeAll(data) {
			if err != nil {
				rig.OneOutcome(t, err)
			}
		}
	})
}

// Property: P9
func TestStrangeCallsAreRefused(t *testing.T) {
	m := topic.Unstarted()
	_, err := m.HandleCall(context.Background(), 2, "topic.nonsense", nil)
	require.ErrorIs(t, err, raftlog.ErrRefused)
	_, err = m.HandleCall(context.Background(), 2, "topic.produce", []byte{1})
	require.ErrorIs(t, err, raftlog.ErrRefused)
}
