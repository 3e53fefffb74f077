package cloudstore

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"regexp"
)

// The drivers' error codes cannot tell a refusal from an outage, so the HTTP status does.

// statusReaders return the HTTP status in an error of one SDK, or 0. Each SDK's file adds its own at init.
var statusReaders []func(error) int

func httpStatus(err error) int {
	for _, read := range statusReaders {
		if status := read(err); status != 0 {
			return status
		}
	}
	return 0
}

// aboutChecksums matches how servers refuse the checksums that the SDK for S3 sends by default.
var aboutChecksums = regexp.MustCompile(`(?i)checksum|ContentSHA256|content-sha256|trailer|aws-chunked`)

const (
	checksumAdvice    = "if the server refuses checksums, add request_checksum_calculation=when_required to an s3 URL"
	conditionalAdvice = "an archive needs conditional writes (If-None-Match), so use another store if the server lacks them"
)

// writeError is bucketError for a write.
func writeError(err error) error {
	status := httpStatus(err)
	refused := status == http.StatusNotImplemented || status == http.StatusBadRequest

	switch {
	case refused && aboutChecksums.MatchString(err.Error()):
		return fmt.Errorf("%w (%s): %w", errors.ErrUnsupported, checksumAdvice, opaque(err))
	case status == http.StatusNotImplemented: // the response need not say which header it means
		return fmt.Errorf("%w (%s; %s): %w", errors.ErrUnsupported, conditionalAdvice, checksumAdvice, opaque(err))
	}
	return bucketError(err)
}

// bucketError is objectError for a request that needs no object to exist.
func bucketError(err error) error {
	if status := httpStatus(err); status == http.StatusNotFound || status == http.StatusMovedPermanently {
		return fmt.Errorf("%w: the bucket does not exist, or is in another region: %w", fs.ErrInvalid, opaque(err))
	}
	return objectError(err)
}

// objectError returns a driver's error, which may be nil, as archive.Store wants it.
func objectError(err error) error {
	if status := httpStatus(err); status == http.StatusUnauthorized || status == http.StatusForbidden {
		return fmt.Errorf("%w: %w", fs.ErrPermission, opaque(err))
	}
	return opaque(err)
}

// opaque returns an error that matches neither fs.ErrExist nor fs.ErrNotExist, as that of a missing file with
// credentials would.
func opaque(err error) error {
	if errors.Is(err, fs.ErrExist) || errors.Is(err, fs.ErrNotExist) {
		return errors.New(err.Error())
	}
	return err
}
