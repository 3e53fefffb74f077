package storage

import (
	"slices"
	"sync"
)

// namesPerLookup is how many listed names one lookup pays for.
const namesPerLookup = 16

// quarantineIndex finds the quarantined directories of an incarnation without listing the whole
// quarantine each time. It only proposes names: whoever acts on one reads the disk first.
//
// It has every directory that was there at the last listing or that this process has moved in since,
// and may have some that are gone. To find what an operator has copied in, it lists again after
// Store.Quarantined, and after one lookup for each namesPerLookup names.
type quarantineIndex struct {
	fs  FS
	dir string

	// mu is held during a listing and during a move, so that no listing drops a name that it has missed.
	mu      sync.Mutex
	names   map[Incarnation][]string // the zero incarnation has those that name none
	lookups int                      // that the last listing may still serve
}

// lookUp returns the sorted names that may belong to an incarnation, and whether the quarantine is empty.
func (x *quarantineIndex) lookUp(inc Incarnation) (names []string, empty bool, err error) {
	x.mu.Lock()
	defer x.mu.Unlock()

	if x.lookups > 0 {
		x.lookups--
	} else if err := x.listLocked(); err != nil {
		return nil, false, err
	}
	return slices.Sorted(slices.Values(x.names[inc])), len(x.names) == 0, nil
}

func (x *quarantineIndex) listLocked() error {
	names, err := x.fs.List(x.dir)
	if err != nil && !isMissing(err) {
		return err
	}

	x.names = make(map[Incarnation][]string, len(names))
	x.lookups = len(names) / namesPerLookup
	for _, name := range names {
		inc := incarnationIn(name)
		x.names[inc] = append(x.names[inc], name)
	}
	return nil
}

// moveIn renames a directory to a name in quarantine.
func (x *quarantineIndex) moveIn(from, name string) error {
	x.mu.Lock()
	defer x.mu.Unlock()

	x.noteLocked(name) // a rename that fails may have happened
	return x.fs.Rename(from, x.fs.PathJoin(x.dir, name))
}

// note adds a name that may be in quarantine.
func (x *quarantineIndex) note(name string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.noteLocked(name)
}

func (x *quarantineIndex) noteLocked(name string) {
	if inc := incarnationIn(name); x.names != nil && !slices.Contains(x.names[inc], name) {
		x.names[inc] = append(x.names[inc], name)
	}
}

// expire makes the next lookup list the quarantine.
func (x *quarantineIndex) expire() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.names = nil
	x.lookups = 0
}

// incarnationIn returns the incarnation in the name of a quarantined directory, or zero.
func incarnationIn(name string) Incarnation {
	q, _ := parseQuarantinedName(name)
	return q.incarnation
}
