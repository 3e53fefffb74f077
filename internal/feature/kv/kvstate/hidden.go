package kvstate

import "github.com/stelelog/stele/internal/feature/store/pebblestore"

// The keys that mark jobs as handled are ordinary keys, except that a program does not meet them when it lists or
// watches all of its own. Commands do not tell them apart.
const (
	// HandledPrefix begins the keys that mark a job or record as handled.
	HandledPrefix = "_stele/handled/"
	handledEnd    = "_stele/handled0"

	// A request sees those keys only if its range is within these bounds.
	libraryFirst = "_stele/"
	libraryEnd   = "_stele0"
)

// hidesHandled reports whether a request passes over the keys with HandledPrefix.
func (r *Request) hidesHandled() bool {
	return r.First < libraryFirst || r.End == "" || r.End > libraryEnd
}

func (r *Request) contains(key string) bool {
	inRange := key >= r.First && (r.End == "" || key < r.End)
	return inRange && !(key >= HandledPrefix && key < handledEnd && r.hidesHandled())
}

// scanItems calls f for the stored keys that a listing contains, in its order, until f returns false.
func scanItems(r *pebblestore.Reader, q Request, f func(key, stored []byte) bool) {
	back := q.Type == RequestListBack || q.Type == RequestListKeysBack
	scan := r.Scan
	if back {
		scan = r.ScanBack
	}

	// There may be millions of hidden keys, so the scan goes around them.
	overlaps := q.First < handledEnd && (q.End == "" || q.End > HandledPrefix)
	if !overlaps || !q.hidesHandled() {
		scan(itemKey(q.First), itemsEnd(q.End), f)
		return
	}

	parts := [2][2]string{{q.First, HandledPrefix}, {handledEnd, q.End}}
	if back {
		parts[0], parts[1] = parts[1], parts[0]
	}

	more := true
	for i := 0; i < len(parts) && more; i++ {
		scan(itemKey(parts[i][0]), itemsEnd(parts[i][1]), func(key, stored []byte) bool {
			more = f(key, stored)
			return more
		})
	}
}
