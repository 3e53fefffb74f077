package kvstate

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

// A mark says that a job has done a step. From cluster version 13, marks are kept in sets that do not expire, and whose
// changes are not in the history. An op with ActionMark adds marks to the set in its key. Numbers in a key are hexadecimal,
// and the name and the step are escaped as in the path of a URL:
//
//	key    _stele/handled/=/ | topic(16) | / | kind | / | name | / | step | / | partition | / | era | / | offset / 4096
//	value  one or more of: offset % 4096 | the job's expiring key | the key of its other set
//
// Each of the two keys is an empty string if the job has none.
//
// Below that version, each job got an expiring key of its own. Such a key counts as a mark until it is gone, but the two
// kinds must not be written side by side: a worker that knows only the expiring keys would repeat a job that has a mark.
// So replicas refuse that worker's read of its key, and its commit too once the store has an op of version 13.

// marksPrefix begins the keys of sets. The expiring keys have base64url in this place.
const marksPrefix = HandledPrefix + "=/"

var errOldWorker = raftlog.Refused(errors.New("kv: Store.Worker and Store.Consumer of release 0.14.0 cannot see the marks of " +
	"cluster version 13, and would repeat jobs: upgrade this client"))

// A Mark stands for one step of one job. It is comparable.
type Mark struct {
	Set      string // the key of its set
	Offset   int    // in the set
	Expiring string // a key that also means that the step is done, or empty
	OtherSet string // a set in which Offset also means that, or empty; it is only read
	TTL      int64  // of the set, in ms; 0 unless the job is of another cluster
}

// MarkOf returns the mark of a step.
func MarkOf(id ident.ID, step string) Mark {
	set := fmt.Sprintf("%s%s/%s/%s/%x/%x/%x", topicPrefix(id.Topic), id.Kind, url.PathEscape(id.Name), url.PathEscape(step),
		id.Partition, uint64(id.Era), int64(id.Offset/SetOffsets))
	return Mark{Set: set, Offset: int(id.Offset % SetOffsets)}
}

// topicPrefix begins the keys of the sets for a topic, given its lineage.Origin.
func topicPrefix(origin [8]byte) string { return fmt.Sprintf("%s%x/", marksPrefix, origin) }

// MarkOps returns one op for each set that marks belong to. The marks must differ from each other.
func MarkOps(marks []Mark) (ops []Op) {
	indexes := map[string]int{}
	for _, m := range marks {
		i, known := indexes[m.Set]
		if !known {
			i = len(ops)
			indexes[m.Set] = i
			ops = append(ops, Op{Action: ActionMark, Key: m.Set, TTL: m.TTL})
		}
		value := codec.AppendUvarints(ops[i].Value, m.Offset)
		ops[i].Value = codec.AppendBytes(codec.AppendBytes(value, m.Expiring), m.OtherSet)
	}
	return ops
}

func decodeMarks(op Op) (marks []Mark, _ error) {
	d := codec.NewDecoder(op.Value, errMalformed)
	for d.Len() > 0 && !d.Failed() {
		marks = append(marks, Mark{op.Key, int(d.UvarintMax(SetOffsets - 1)), d.String(MaxKey), d.String(MaxKey), op.TTL})
	}

	if len(marks) == 0 || op.Conditional || !strings.HasPrefix(op.Key, marksPrefix) {
		d.Failf("an op with marks")
	}
	return marks, d.End()
}

// resolveMarks replaces the value of each op with ActionMark by its new set. If the store has one of the marks already,
// the status is StatusHandled.
func resolveMarks(b *pebblestore.Batch, ops []Op) (Response, error) {
	resolved := map[string][]byte{} // a command may name a set twice
	load := func(key string) (MarkSet, Response, error) {
		if key == "" {
			return nil, Response{}, nil
		}

		value, again := resolved[key]
		if stored := b.Get(itemKey(key)); !again && stored != nil {
			it, err := storedItem(key, stored)
			if err != nil {
				return nil, Response{}, err
			}
			value = it.Value
		}

		// A program can put anything into the key, which must not stop the replica.
		set, err := DecodeMarkSet(value)
		if err != nil {
			return nil, Response{Status: StatusMalformed}, nil
		}
		return set, Response{}, nil
	}

	for i := range ops {
		op := &ops[i]
		if op.Action != ActionMark {
			continue
		}

		set, r, err := load(op.Key)
		if err != nil || r.Status != StatusOK {
			return r, err
		}

		marks, _ := decodeMarks(*op) // decodeCommand has checked them
		for _, m := range marks {
			other, r, err := load(m.OtherSet)
			if err != nil || r.Status != StatusOK {
				return r, err
			}
			if set.Has(m.Offset) || other.Has(m.Offset) || (m.Expiring != "" && b.Get(itemKey(m.Expiring)) != nil) {
				return Response{Status: StatusHandled}, nil
			}
			set = set.with(m.Offset)
		}
		op.Value = set.encode()
		resolved[op.Key] = op.Value
	}
	return Response{}, nil
}

func isExpiringMark(key string) bool {
	return strings.HasPrefix(key, HandledPrefix) && !strings.HasPrefix(key, marksPrefix)
}

// comesTooLate reports whether a commit relies on an expiring key alone, although its job may have a mark in a set.
func (s *store) comesTooLate(ops []Op) bool {
	return s.usesVersion13.Load() && slices.ContainsFunc(ops, func(op Op) bool { return op.Conditional && isExpiringMark(op.Key) })
}

// isOfOldWorker reports whether a RequestGet of a key is that with which a worker of release 0.14.0 begins a job, and the
// cluster has version 13. Newer workers use other requests.
func (s *store) isOfOldWorker(key string) bool {
	return isExpiringMark(key) && s.env.Meta != nil && s.env.Meta.ClusterVersion() >= since.LastingMarks
}

// refuseOldWorker returns an error if isOfOldWorker. To refuse the commit would be enough for the store, but the worker's
// function would have run by then.
func (s *store) refuseOldWorker(key string) error {
	if !s.isOfOldWorker(key) {
		return nil
	}

	s.env.Problems.Note(problem.OldWorkerRefused, problem.Subject{Topic: s.env.Topic.Name}, "")
	return errOldWorker
}
