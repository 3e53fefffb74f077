package leasestate

import (
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/codec"
)

// From cluster version 6, a request can also list leases:
//
//	request   2(1) | prefix | after
//	response  a snapshot with the first PageSize leases whose names have the prefix and follow after
const listRequest = 2

// PageSize is the number of leases in a listing's pages, except the last.
const PageSize = 1000

// List returns the request for a page.
func List(prefix, after string) []byte {
	return codec.AppendBytes(codec.AppendBytes([]byte{listRequest}, prefix), after)
}

// ReadPage decodes the response to List.
func ReadPage(b []byte) (map[string]Lease, error) {
	t, err := decodeTable(b)
	return t.leases, err
}

func (s *store) list(request []byte) []byte {
	d := codec.NewDecoder(request[1:], errMalformed)
	prefix, after := d.String(MaxName), d.String(MaxName)
	if d.End() != nil {
		return Response{Status: StatusMalformed}.encode()
	}
	s.mu.Lock()
	leases := maps.Clone(s.table.leases) // so that sorting does not delay renewals
	s.mu.Unlock()
	maps.DeleteFunc(leases, func(name string, _ Lease) bool { return name <= after || !strings.HasPrefix(name, prefix) })
	page, names := table{leases: map[string]Lease{}}, slices.Sorted(maps.Keys(leases))
	for _, name := range names[:min(len(names), PageSize)] {
		page.leases[name] = leases[name]
	}
	return page.encode()
}
