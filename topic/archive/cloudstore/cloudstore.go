// Package cloudstore keeps an archive in Amazon S3 or a compatible server, Google Cloud Storage or Azure
// Blob Storage, through gocloud.dev/blob. It is a module of its own, so that Stele itself needs no cloud SDK.
//
// Importing it lets archive.Open, and so the flag -archive of package service, take these URLs:
//
//	s3://bucket/shop?region=eu-west-1
//	s3://bucket/shop?endpoint=https://s3.internal&use_path_style=true&region=local
//	gs://bucket/shop
//	azblob://container/shop
//
// The path is the prefix of the objects' names. The parameter prefix, if any, follows it. For an S3 server that
// refuses the SDK's checksums, add request_checksum_calculation=when_required. The server must support
// conditional writes (If-None-Match), which Backblaze B2 does not. S3's directory buckets do not work either.
//
// Each SDK finds its credentials in its usual places; see https://gocloud.dev/howto/blob. They must allow
// creating, reading, listing and deleting objects below the path. Until a request has succeeded, each failure makes
// the store look for them again, so a file with credentials may appear after archive.Open. If Google's SDK finds
// none and GOOGLE_APPLICATION_CREDENTIALS is not set, archive.Open fails, because that SDK looks for a metadata
// server only once in a process.
//
// The build tags nos3, nogcs and noazure leave an SDK out.
//
// If an S3 server returns no checksums, the SDK logs each read until the URL has
// response_checksum_validation=when_required. The archive has checksums of its own.
package cloudstore

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"net/http"
	"net/url"
	"path"
	"strings"

	"gocloud.dev/blob"
	"gocloud.dev/gcerrors"

	"github.com/stelelog/stele/topic/archive"
)

func init() {
	for _, scheme := range []string{"s3", "gs", "azblob"} {
		if blob.DefaultURLMux().ValidBucketScheme(scheme) {
			archive.Register(scheme, open)
		}
	}
}

// open returns the store at a URL. The drivers ignore its path, so that becomes their parameter prefix.
func open(ctx context.Context, location string) (archive.Store, error) {
	u, err := url.Parse(location)
	if err != nil {
		return nil, err
	}
	root, err := openStore(ctx, u)
	folder := strings.Trim(path.Clean("/"+u.Path), "/")
	if err != nil || folder == "" {
		return root, err
	}

	query := u.Query()
	query.Set("prefix", folder+"/"+query.Get("prefix"))
	below := *u
	below.Path = ""
	below.RawPath = ""
	below.RawQuery = query.Encode()

	store, err := openStore(ctx, &below)
	if err != nil {
		return nil, err
	}
	return belowRoot{store, root, u.Scheme + "://" + u.Host}, nil
}

// A belowRoot is the store of a URL with a path.
type belowRoot struct {
	archive.Store
	root     archive.Store
	location string
}

// BucketRoot lets package archive find the histories of release 0.4.0, which ignored the path.
func (s belowRoot) BucketRoot() (archive.Store, string) { return s.root, s.location }

// New returns a store in a bucket, which must stay open while it is used. The driver must support
// blob.WriterOptions.IfNotExist across processes. That of fileblob does not; use archive.Dir.
func New(bucket *blob.Bucket) archive.Store { return store{bucket} }

// The drivers' error codes say more than they know. S3's reports a failed precondition for a write that merely
// raced another, which may fail too. GCS's reports a refused request as not found, Azure's a failed DNS lookup,
// and all a missing bucket. The store therefore confirms each such result with a listing.
type store struct{ bucket *blob.Bucket }

// minPart is the smallest buffer that S3 accepts.
const minPart = 5 << 20

func (s store) Create(ctx context.Context, key string, data []byte) error {
	options := &blob.WriterOptions{IfNotExist: true, ContentType: "application/octet-stream"}
	if len(data) >= minPart {
		options.BufferSize = len(data) + 1 // for a single request
	}
	err := s.bucket.WriteAll(ctx, key, data, options)
	if gcerrors.Code(err) == gcerrors.FailedPrecondition {
		return s.confirm(ctx, key, fs.ErrExist, err)
	}
	return writeError(err)
}

func (s store) Get(ctx context.Context, key string) ([]byte, error) {
	data, err := s.bucket.ReadAll(ctx, key)
	if mayBeMissing(err) {
		return nil, s.confirm(ctx, key, fs.ErrNotExist, err)
	}
	return data, objectError(err)
}

func (s store) Delete(ctx context.Context, key string) error {
	err := s.bucket.Delete(ctx, key)
	if mayBeMissing(err) {
		return s.confirm(ctx, key, fs.ErrNotExist, err)
	}
	return objectError(err)
}

// mayBeMissing reports whether an error can stand for a missing object. S3 denies access to one instead, unless the
// caller may list the bucket, which a policy for one path may not count as.
func mayBeMissing(err error) bool {
	return gcerrors.Code(err) == gcerrors.NotFound || httpStatus(err) == http.StatusForbidden
}

// confirm returns claim, which is fs.ErrExist or fs.ErrNotExist, if a listing agrees with it. Otherwise it
// returns the error of the listing, or else the driver's.
func (s store) confirm(ctx context.Context, key string, claim, cause error) error {
	first, _, err := s.bucket.ListPage(ctx, blob.FirstPageToken, 1, &blob.ListOptions{Prefix: key})
	if err != nil {
		return bucketError(err)
	}
	if exists := len(first) > 0 && first[0].Key == key; exists == (claim == fs.ErrExist) {
		return fmt.Errorf("%s: %w", key, claim)
	}
	return objectError(cause)
}

func (s store) List(ctx context.Context, prefix string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for objects := s.bucket.List(&blob.ListOptions{Prefix: prefix}); ; {
			switch object, err := objects.Next(ctx); {
			case err == io.EOF:
				return
			case err != nil:
				yield("", bucketError(err))
				return
			case !yield(object.Key, nil):
				return
			}
		}
	}
}
