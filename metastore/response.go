package metastore

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/disk/shortage"
	"github.com/stelelog/stele/raftlog"
)

// proposeResponse is the result of one attempt to propose a command.
type proposeResponse struct {
	index  raftlog.Index // index at which the command was applied, even if rejected; 0 if it was not, or if unknown
	value  any           // *Topic, producer, Member, []error, Partition, bool or nil
	err    error         // carries a raftlog outcome
	leader raftlog.NodeID
}

// failedResponse returns the response for an attempt that got no result from the state machine.
// An error without an outcome is marked as unknown.
func failedResponse(err error) proposeResponse {
	a := proposeResponse{err: err}
	var notLeader *raftlog.NotLeaderError
	if errors.As(err, &notLeader) {
		a.leader = notLeader.Node
	}
	if raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown && !errors.Is(err, raftlog.ErrOutcomeUnknown) {
		a.err = raftlog.Unknown(err)
	}
	return a
}

// Result kinds on the wire.
const (
	resultNone     byte = 0
	resultTopic    byte = 1
	resultProducer byte = 2
	resultError    byte = 3
	resultMember   byte = 4
	resultEach     byte = 5
	resultMove     byte = 6
	resultFlag     byte = 7
	resultRetired  byte = 8
)

// Error codes on the wire.
const (
	codeOther          byte = 0
	codeTopicExists    byte = 1
	codeTopicNotFound  byte = 2
	codeTopicDeleting  byte = 3
	codeMemberNotFound byte = 4
	codeInvalid        byte = 5
	codeFenced         byte = 6
	codeRemoved        byte = 7
	codeClusterVersion byte = 8
	codeOlderRelease   byte = 9
	codeNonceRefused   byte = 10
	codeNameTaken      byte = 11
	codeStale          byte = 12
	codeMemberDead     byte = 13
	codeMemberDraining byte = 14
	codeMemberLeaving  byte = 15
	codeNotDraining    byte = 16
	codeNotLeaving     byte = 17
	codeMemberInUse    byte = 18
	codeMovePending    byte = 19
	codeTooManyMoves   byte = 20
	codeReplicaExists  byte = 21
	codeTooFewNodes    byte = 22
	codeRestoring      byte = 23
	codeRetired        byte = 24
	codeAttachCycle    byte = 25
	codeAttachConflict byte = 26
	codeConflict       byte = 27
	codeExpired        byte = 28

	newestCode = codeExpired
)

// sentinel returns the sentinel error for code, or nil if it has none.
func sentinel(code byte) error {
	switch code {
	case codeTopicExists:
		return ErrTopicExists
	case codeTopicNotFound:
		return ErrTopicNotFound
	case codeTopicDeleting:
		return ErrTopicDeleting

	case codeMemberNotFound:
		return ErrMemberNotFound
	case codeNonceRefused:
		return ErrNonceRefused
	case codeNameTaken:
		return ErrNameTaken
	case codeStale:
		return ErrStale
	case codeMemberDead:
		return ErrMemberDead
	case codeMemberDraining:
		return ErrMemberDraining
	case codeMemberLeaving:
		return ErrMemberLeaving
	case codeNotDraining:
		return ErrNotDraining
	case codeNotLeaving:
		return ErrNotLeaving
	case codeMemberInUse:
		return ErrMemberInUse

	case codeMovePending:
		return ErrMovePending
	case codeTooManyMoves:
		return ErrTooManyMoves
	case codeReplicaExists:
		return ErrReplicaExists
	case codeTooFewNodes:
		return ErrTooFewNodes

	case codeAttachCycle:
		return ErrAttachCycle
	case codeAttachConflict:
		return ErrAttachConflict
	case codeRestoring:
		return ErrTopicRestoring

	case codeConflict:
		return errConflict
	case codeExpired:
		return errExpired
	}
	return nil
}

func encodeResponse(a proposeResponse) []byte {
	b := appendUint(appendUint([]byte{responseVersion}, uint64(a.index)), uint64(a.leader))
	if a.err != nil {
		return appendError(append(b, resultError), a.err)
	}

	switch v := a.value.(type) {
	case *Topic:
		return appendTopic(b, v)
	case producer:
		return appendProducer(append(b, resultProducer), v)
	case Member:
		return appendLiveness(appendMember(append(b, resultMember), v), v.Liveness)
	case []error:
		return appendErrors(append(b, resultEach), v)
	case Partition:
		return appendPartition(appendUint(append(b, resultMove), uint64(v.Index)), v)
	case bool:
		return codec.AppendBool(append(b, resultFlag), v)
	}
	return append(b, resultNone)
}

// decodeResponse is the inverse of encodeResponse. A malformed response yields an unknown
// outcome.
func decodeResponse(b []byte) (a proposeResponse) {
	d := newDecoder(b)
	d.Version(responseVersion)
	a.index = raftlog.Index(d.Uvarint())
	a.leader = raftlog.NodeID(d.Uvarint())

	switch kind := d.Byte(); kind {
	case resultNone:
	case resultTopic:
		a.value = d.topic((*decoder).topicHead)
	case resultRetired:
		a.value = d.topic((*decoder).topicRecord)
		if t := a.value.(*Topic); d.Err() == nil && t.head().version() == 1 {
			d.Failf("topic record of version 1 in an extended result")
		}
	case resultProducer:
		a.value = d.producer()
	case resultError:
		a.err = d.error()
	case resultMember:
		m := d.member()
		m.Liveness = d.liveness()
		a.value = m
	case resultEach:
		a.value = d.errorList()
	case resultMove:
		a.value = d.partition(d.Uvarint32())
	case resultFlag:
		a.value = d.Bool()
	default:
		d.Failf("unknown result kind %d", kind)
	}

	if err := d.End(); err != nil {
		return proposeResponse{err: raftlog.Unknown(err)}
	}
	return a
}

func appendTopic(b []byte, t *Topic) []byte {
	head := t.head()
	if head.version() == 1 {
		b = appendTopicHead(append(append(b, resultTopic), t.Incarnation[:]...), head)
	} else {
		b = append(append(append(b, resultRetired), t.Incarnation[:]...), head.encode()...)
	}

	b = appendUint(b, uint64(len(t.Partitions)))
	for _, p := range t.Partitions {
		b = appendPartition(b, p.forClients())
	}
	return b
}

func (d *decoder) topic(readHead func(*decoder) topicHead) *Topic {
	incarnation := d.id16()
	t := readHead(d).topic(incarnation)
	for i := range d.Count(3) {
		t.Partitions = append(t.Partitions, d.partition(uint32(i)))
	}
	return t
}

// appendErrors appends the per-item errors of a batch command. Items may be nil.
func appendErrors(b []byte, each []error) []byte {
	b = appendUint(b, uint64(len(each)))
	for _, err := range each {
		b = codec.AppendBool(b, err != nil)
		if err != nil {
			b = appendError(b, err)
		}
	}
	return b
}

func (d *decoder) errorList() []error {
	each := make([]error, d.Count(1))
	for i := range each {
		if d.Bool() {
			each[i] = d.error()
		}
	}
	return each
}

func appendError(b []byte, err error) []byte {
	code := codeOther
	for c := codeOther; c <= newestCode; c++ {
		if is := sentinel(c); is != nil && errors.Is(err, is) {
			code = c
		}
	}

	// These errors are sent field by field. All others are sent as a code and a text.
	var invalid *InvalidError
	var fenced *ProducerFencedError
	var removed *RemovedError
	var version *ClusterVersionError
	var older *OlderReleaseError
	var retired *TopicRetiredError
	outcome := byte(raftlog.OutcomeOf(err))
	switch {
	case errors.As(err, &invalid):
		b = append(b, codeInvalid, outcome)
		return codec.AppendBytes(codec.AppendBytes(codec.AppendBytes(b, invalid.Field), invalid.Value), invalid.Allowed)
	case errors.As(err, &fenced):
		b = codec.AppendBytes(append(b, codeFenced, outcome), fenced.Name)
		return appendUint(appendUint(b, uint64(fenced.Held)), uint64(fenced.Epoch))
	case errors.As(err, &removed):
		return codec.AppendBytes(appendUint(append(b, codeRemoved, outcome), uint64(removed.Node)), removed.Name)
	case errors.As(err, &version):
		return appendUint(appendUint(append(b, codeClusterVersion, outcome), version.Needs), version.Has)
	case errors.As(err, &older):
		return appendUint(appendUint(append(b, codeOlderRelease, outcome), uint64(older.Newest)), uint64(older.Needs))
	case errors.As(err, &retired):
		b = codec.AppendBytes(append(b, codeRetired, outcome), retired.Name)
		return appendUint(appendUint(append(b, retired.Incarnation[:]...), uint64(retired.At)), uint64(retired.Until))
	}

	text := err.Error()
	return codec.AppendBytes(append(b, code, outcome), text[:min(len(text), maxErrorText)])
}

// maxErrorText limits each string of an error on the wire, in bytes.
const maxErrorText = 1 << 12

func (d *decoder) error() error {
	code := d.Byte()
	outcome := raftlog.Outcome(d.Byte())
	switch code {
	case codeInvalid:
		return &InvalidError{d.String(maxErrorText), d.String(maxErrorText), d.String(maxErrorText)}
	case codeFenced:
		return &ProducerFencedError{d.String(maxProducerName), d.Uvarint32(), d.Uvarint32()}
	case codeRemoved:
		return &RemovedError{raftlog.NodeID(d.Uvarint()), d.String(maxMemberName)}
	case codeClusterVersion:
		return &ClusterVersionError{Needs: d.Uvarint(), Has: d.Uvarint()}
	case codeOlderRelease:
		return &OlderReleaseError{d.commandType(), d.commandType()}
	case codeRetired:
		return &TopicRetiredError{d.String(maxNameBytes), d.id16(), Stamp(d.Uvarint()), Stamp(d.Uvarint())}
	}

	e := &peerError{text: d.String(maxErrorText), is: sentinel(code)}
	if e.is != nil {
		return e // the sentinel carries the outcome
	}
	switch {
	case outcome == raftlog.OutcomeRetry && code == codeOther:
		e.is = raftlog.ErrRetry
		if full := parseDiskFull(e.text); full != nil {
			e.is = full
		}
	case outcome == raftlog.OutcomeRefused && code == codeOther:
		e.is = raftlog.ErrRefused
	default:
		e.is = raftlog.ErrOutcomeUnknown
	}
	return e
}

// peerError is an error returned by another node.
type peerError struct {
	text string
	is   error
}

func (e *peerError) Error() string { return e.text }

// Unwrap returns the sentinel error or the outcome.
func (e *peerError) Unwrap() error { return e.is }

// parseDiskFull recovers a remote leader's *DiskFullError from its text, or
// returns nil. The error has no code on the wire: nodes of the first release
// would take a new code for an unknown outcome.
func parseDiskFull(text string) *raftlog.DiskFullError {
	var full raftlog.DiskFullError
	if _, err := fmt.Sscanf(text, shortage.DiskFullFormat, &full.Left, &full.Reserve); err != nil {
		return nil
	}
	return &full
}

func isDiskFull(err error) bool { return errors.As(err, new(*raftlog.DiskFullError)) }
