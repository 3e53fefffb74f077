package server

import (
	"cmp"
	"encoding/base64"
	"strconv"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// paging selects a page of a listing.
type paging struct {
	N        int    `param:"n" max:"1000" help:"maximum <number> of items to list (default 50)"`
	Cursor   string `param:"cursor,private" help:"continue at the <cursor> of the previous page"`
	MaxBytes Bytes  `param:"max-bytes" help:"truncate keys, values and headers to this <size> (default: no limit)"`
}

func (p paging) limit() int { return cmp.Or(p.N, 50) }

// number returns the cursor as a number.
func (p paging) number() (int64, error) {
	n, err := strconv.ParseInt(cmp.Or(p.Cursor, "0"), 10, 64)
	if err != nil || n < 0 {
		return 0, errCursor
	}
	return n, nil
}

var errCursor = badRequest("cursor: want that of an earlier page")

// A pager fills a page up to its number of items, or to pageBytes.
type pager[T any] struct {
	paging
	page api.Page[T]
	size int
}

func newPager[T any](p paging) *pager[T] {
	return &pager[T]{paging: p, page: api.Page[T]{Items: []T{}}}
}

func (p *pager[T]) full() bool { return len(p.page.Items) >= p.limit() || p.size >= pageBytes }

// content converts a record for an item of the page.
func (p *pager[T]) content(r *stele.Record) api.Content {
	c, size := api.ContentOf(r, int(p.MaxBytes))
	p.size += size
	return c
}

func (p *pager[T]) add(item T) { p.page.Items = append(p.page.Items, item) }

// pageOf returns a page of a listing that read gives in pages of its own. The cursor is a number of items to
// skip, then a period and the cursor of read. It skips only where read cannot begin at an item, and then
// within one of its pages.
func pageOf[V, T any](in paging, read func(cursor string) (access.Page[V], error), convert func(*pager[T], V) T) (api.Page[T], error) {
	p := newPager[T](in)
	number, encoded, _ := strings.Cut(in.Cursor, ".")
	skip, err := paging{Cursor: number}.number()
	decoded, malformed := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || malformed != nil {
		return p.page, errCursor
	}

	for at, more := string(decoded), true; more; more = at != "" {
		from, err := read(at)
		if err != nil {
			return p.page, err
		}

		for i, v := range from.Items {
			switch {
			case skip > 0:
				skip--
			case !p.full():
				p.add(convert(p, v))
			case from.After != nil && i > 0:
				p.page.Cursor = skippingCursor(0, from.After(from.Items[i-1]))
				return p.page, nil
			default:
				p.page.Cursor = skippingCursor(i, at)
				return p.page, nil
			}
		}
		at = from.Next
	}
	return p.page, nil
}

func skippingCursor(skip int, at string) string {
	return strconv.Itoa(skip) + "." + base64.RawURLEncoding.EncodeToString([]byte(at))
}
