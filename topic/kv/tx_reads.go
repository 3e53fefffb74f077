package kv

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/feature/store/stores"
)

// entryOverhead is about what an entry takes in a readSet beside its key and value, in bytes.
const entryOverhead = 128

// A readSet is what one run of a transaction's function has read from the store. Its commit requires that the keys
// and ranges are unchanged. Without a commit, check takes its place.
type readSet struct {
	keys  map[string]Entry // an absent key has revision 0
	bytes int              // about the memory of keys

	ranges     []listedRange
	listedKeys int                         // in ranges
	listed     map[string]Entry            // the keys of ranges that came with their values
	pages      map[pageID]kvstate.Response // so that a listing repeats

	requests     int // that have brought keys or pages
	usedSnapshot bool
	revision     Revision // the highest that the store is known to have had
}

// A listedRange is the part of a listing that a page has covered.
type listedRange struct {
	kvstate.Range
	request kvstate.Request
	last    string // see kvstate.RangeOf
}

// A pageID is the comparable part of the request for a page.
type pageID struct {
	kind       kvstate.RequestType
	first, end string
	limit      int
}

func pageIDOf(q kvstate.Request) pageID { return pageID{q.Type, q.First, q.End, q.Limit} }

// A snapshot has keys and pages as of one revision, which the store had after the call of Transact began. The next run
// of a function reads it, so that writers cannot starve a transaction that only reads. It is immutable.
type snapshot struct {
	revision Revision
	keys     map[string]Entry
	pages    map[pageID]kvstate.Response
}

// An outdatedRead is a key or range that has changed since a transaction has read it.
type outdatedRead struct {
	key     string // for a range, that of its line
	isRange bool
}

// entry returns a key's entry as it was read. If it was not, the entry has only the key.
func (r *readSet) entry(key string) (_ Entry, wasRead bool) {
	if e, ok := r.keys[key]; ok {
		return e, true
	}
	if e, ok := r.listed[key]; ok {
		return e, true
	}
	return Entry{Key: key}, false
}

func (r *readSet) noteRequest(revision Revision) {
	r.requests++
	r.revision = max(r.revision, revision)
}

func (r *readSet) noteSnapshot(s snapshot) {
	r.usedSnapshot = true
	r.revision = max(r.revision, s.revision)
}

func (r *readSet) addKey(e Entry) {
	if r.keys == nil {
		r.keys = map[string]Entry{}
	}
	r.keys[e.Key] = e
	r.bytes += len(e.Key) + len(e.Value) + entryOverhead
}

// addPage adds the range of a page up to the key last, and returns what that adds to the size of the commit.
func (r *readSet) addPage(q kvstate.Request, page kvstate.Response, last string, keysOnly bool) (size int) {
	if r.pages == nil {
		r.pages = map[pageID]kvstate.Response{}
		r.listed = map[string]Entry{}
	}
	r.pages[pageIDOf(q)] = page

	covered, _ := kvstate.RangeOf(q, page, last) // last is within the page
	for _, it := range page.Items {
		if _, wasRead := r.entry(it.Key); !wasRead && !keysOnly && covered.Contains(it.Key) {
			r.listed[it.Key] = entryOf(it)
		}
	}

	if slices.ContainsFunc(r.ranges, func(l listedRange) bool { return l.Range == covered }) {
		return 0
	}
	r.ranges = append(r.ranges, listedRange{covered, q, last})
	r.listedKeys += covered.Count()
	return Op{op: covered.Op(q.Line())}.size()
}

// conditions returns the ops that require the reads to hold.
func (r *readSet) conditions() []kvstate.Op {
	ops := make([]kvstate.Op, 0, len(r.keys)+len(r.ranges))
	for _, key := range slices.Sorted(maps.Keys(r.keys)) {
		ops = append(ops, Check(key, r.keys[key].Revision).op)
	}
	for _, l := range r.ranges {
		ops = append(ops, l.Op(l.request.Line()))
	}
	return ops
}

// outdatedBy returns the read because of which a commit has failed with err, or nil if there is none. Reads are
// checked first, so the condition of an op fails only if they hold.
func (r *readSet) outdatedBy(err error) *outdatedRead {
	if changed, ok := errors.AsType[rangeChanged](err); ok {
		return &outdatedRead{key: changed.line, isRange: true}
	}

	if conflict, ok := errors.AsType[*ConflictError](err); ok {
		if e, wasRead := r.keys[conflict.Key]; wasRead && e.Revision != conflict.Actual {
			return &outdatedRead{key: conflict.Key}
		}
	}
	return nil
}

// heldTogether reports whether all reads are known to be of one moment of the call, because they have one linearizable source.
func (r *readSet) heldTogether(stale bool) bool {
	return r.requests == 0 || (r.requests == 1 && !r.usedSnapshot && !stale)
}

// check returns a read that has changed, if the reads may never have been current together. It then also returns
// them all as of one revision, unless they exceed one request.
func (r *readSet) check(ctx context.Context, s *Store, stale bool) (outdated *outdatedRead, current snapshot, _ error) {
	if r.heldTogether(stale) {
		return nil, snapshot{}, nil
	}

	current, err := s.readSnapshot(ctx, slices.Collect(maps.Keys(r.keys)), r.ranges)
	if _, tooLarge := errors.AsType[*stele.InvalidError](err); tooLarge {
		outdated, err = r.checkEach(ctx, s)
		return outdated, snapshot{}, err
	}
	if err != nil {
		return nil, snapshot{}, err
	}

	for key, e := range r.keys {
		if current.keys[key].Revision != e.Revision {
			return &outdatedRead{key: key}, current, nil
		}
	}
	for _, l := range r.ranges {
		if outdated := l.compare(current.pages[pageIDOf(l.request)]); outdated != nil {
			return outdated, current, nil
		}
	}
	return nil, snapshot{}, nil
}

// checkEach is check with a request for each read. Reads that are all unchanged after the last of them were current
// together at that one.
func (r *readSet) checkEach(ctx context.Context, s *Store) (outdated *outdatedRead, _ error) {
	for key, e := range r.keys {
		item, err := s.getItem(ctx, key, false)
		if err != nil {
			return nil, err
		}
		if Revision(item.Revision) != e.Revision {
			return &outdatedRead{key: key}, nil
		}
	}

	for _, l := range r.ranges {
		page, err := s.readPage(ctx, l.request, stores.Read{})
		if err != nil {
			return nil, err
		}
		if outdated := l.compare(page); outdated != nil {
			return outdated, nil
		}
	}
	return nil, nil
}

// compare returns nil if a newer response to the request of l shows that its range is unchanged.
func (l listedRange) compare(page kvstate.Response) *outdatedRead {
	if now, complete := kvstate.RangeOf(l.request, page, l.last); complete && now == l.Range {
		return nil
	}
	return &outdatedRead{key: l.request.Line(), isRange: true}
}

// readSnapshot reads keys and the pages of ranges at one revision. It returns a *stele.InvalidError if they exceed one request.
func (s *Store) readSnapshot(ctx context.Context, keys []string, ranges []listedRange) (snapshot, error) {
	q := kvstate.Request{Type: kvstate.RequestTogether, Keys: keys}
	for _, l := range ranges {
		q.Lists = append(q.Lists, l.request)
	}

	// Keys alone need no cluster version 13.
	var r kvstate.Response
	var err error
	if len(ranges) == 0 {
		r, err = s.readMany(ctx, keys, false)
	} else if r, err = s.readPage(ctx, q, stores.Read{}); err == nil && r.Status == kvstate.StatusMore {
		err = entriesTooLarge()
	}
	if err != nil {
		return snapshot{}, err
	}

	items, pages := r.Parts(len(keys))
	if len(items) != len(keys) || len(pages) != len(ranges) {
		return snapshot{}, errMalformed
	}

	current := snapshot{
		revision: Revision(r.Revision),
		keys:     map[string]Entry{},
		pages:    map[pageID]kvstate.Response{},
	}
	for _, it := range items {
		current.keys[it.Key] = entryOf(it)
	}
	for i, page := range pages {
		current.pages[pageIDOf(q.Lists[i])] = page
	}
	return current, nil
}
