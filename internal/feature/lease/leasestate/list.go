package leasestate

import (
	"encoding/binary"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/codec"
)

// A request can also list leases:
//
//	request   2(1) | prefix | after
//	response  2(1) | count | { name | lease | broken(1) | waiters }...
//
// The response has the first PageSize leases whose names have the prefix and follow after.
const listRequest = 2

// PageSize is the number of leases in a listing's pages, except the last.
const PageSize = 1000

// List returns the request for a page.
func List(prefix, after string) []byte {
	return codec.AppendBytes(codec.AppendBytes([]byte{listRequest}, prefix), after)
}

// Listed is a lease in a listing.
type Listed struct {
	Name string
	Lease
	Broken  bool
	Waiters int
}

// ReadPage decodes the response to List.
func ReadPage(b []byte) ([]Listed, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(listRequest)
	page := make([]Listed, d.CountMax(PageSize, 23))
	for i := range page {
		name, l := readLease(&d)
		page[i] = Listed{name, l, d.Bool(), int(d.UvarintMax(maxWaiters))}
	}
	return page, d.End()
}

func (s *store) list(request []byte) []byte {
	d := codec.NewDecoder(request[1:], errMalformed)
	prefix := d.String(MaxName)
	after := d.String(MaxName)
	if d.End() != nil {
		return Response{Status: StatusMalformed}.encode()
	}

	s.mu.Lock()
	leases := maps.Clone(s.table.leases) // so that sorting does not delay renewals
	waiters := map[string]int{}
	for name, q := range s.table.queues {
		waiters[name] = len(q.waiters)
	}
	s.mu.Unlock()

	maps.DeleteFunc(leases, func(name string, _ Lease) bool { return name <= after || !strings.HasPrefix(name, prefix) })
	names := slices.Sorted(maps.Keys(leases))[:min(len(leases), PageSize)]
	b := binary.AppendUvarint([]byte{listRequest}, uint64(len(names)))
	for _, name := range names {
		b = codec.AppendBool(appendLease(b, name, leases[name]), leases[name].broken)
		b = binary.AppendUvarint(b, uint64(waiters[name]))
	}
	return b
}
