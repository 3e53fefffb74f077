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

// bounds select the keys in [first, end). An empty end is no bound.
type bounds struct {
	first, end string
	hides      bool // the keys with HandledPrefix are passed over
}

func (r *Request) bounds() bounds {
	hides := r.First < libraryFirst || r.End == "" || r.End > libraryEnd
	return bounds{r.First, r.End, hides}
}

// Contains reports whether a listing or watch selects a key.
func (r *Request) Contains(key string) bool { return r.bounds().contains(key) }

func (b bounds) contains(key string) bool {
	inRange := key >= b.first && (b.end == "" || key < b.end)
	return inRange && !(b.hides && key >= HandledPrefix && key < handledEnd)
}

// scanItems calls f for the stored keys that a listing contains, in its order, until f returns false.
func scanItems(r *pebblestore.Reader, q Request, f func(key, stored []byte) bool) {
	scan := r.Scan
	if q.Backward() {
		scan = r.ScanBack
	}
	q.bounds().scan(scan, q.Backward(), f)
}

// scan calls f for the stored keys that b contains, until f returns false. back gives the direction of scan.
func (b bounds) scan(scan func(first, end []byte, f func(key, stored []byte) bool), back bool, f func(key, stored []byte) bool) {
	// There may be millions of hidden keys, so the scan goes around them.
	overlaps := b.first < handledEnd && (b.end == "" || b.end > HandledPrefix)
	if !overlaps || !b.hides {
		scan(itemKey(b.first), itemsEnd(b.end), f)
		return
	}

	parts := [2][2]string{{b.first, HandledPrefix}, {handledEnd, b.end}}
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
