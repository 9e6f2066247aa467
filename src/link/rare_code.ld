/* Puts code that a running daemon rarely needs into two sections, which src/io/memory.rs releases after the start.

   Each function has an input section with its mangled name, in which a number gives the length of each word: haclusterd::io::web
   becomes 10haclusterd2io3web. A pattern that matches nothing only costs memory. No pattern of .text.rare may match code that a
   failover needs, because that code could then have to be read from a busy disk. */
SECTIONS {
    /* Exceptions, because the first match counts. All crates share these functions, whichever one they are named after. */
    .text.shared : {
        *(.text.*5alloc7raw_vec* .text.*5alloc5boxed*3new* .text.*5alloc6borrow*into_owned* .text.*13drop_in_place* .text.*4Drop4drop*)
        *(.text.*3Vec*5clone* .text.*3Vec*7reserve* .text.*6String*extend* .text.*5btree*7NodeRef* .text.*5btree*8IntoIter*)
        *(.text.*3Arc*9drop_slow* .text.*18allocate_for_slice* .text.*copy_from_slice*)
        *(.text.*4core3str4iter*4next* .text.*trim_matches* .text.*4core4hash* .text.*5Write*write_* .text.*7Display3fmtCs*)
        *(.text.*8arc_swap* .text.*4sync5watch* .text.*12DisplayValue* .text.*haclusterd_engine5hooks* .text.ZSTD_ldm_get*)
    }
    .text.rare : ALIGN(65536) {
        rare_code_start = .;
        /* Commands. */
        *(.text.*10haclusterd3cli[24-9]* .text.*10haclusterd3cli1[0-9]* .text.*10haclusterd3cli3[!l]* .text.*2io4join*)
        *(.text.*clap_* .text.*ratatui* .text.*crossterm* .text.*kasuari* .text.*7similar* .text.*4roff*)
        *(.text.*6checks4once* .text.*13prepare_nginx* .text.*6daemon8settings* .text.*2io6survey* .text.*12interface_to*)
        *(.text._RNCNv*15answering_hosts* .text._RN*6daemon6remote* .text._RNv*6Config6advice)
        /* Configuration and state files. */
        *(.text.*keepalived* .text.*6config5parse* .text.*6config5write* .text.*6config5error* .text._RNv*6config7routing5route .text._RNv*6config7routing4rule)
        *(.text.*[0-9]toml* .text.*10serde_json2de* .text.*10serde_json5value* .text.*9SliceRead*)
        *(.text.*6checks4conf* .text._RNCNv*4Core6reload* .text._RNv*4glob* .text._RNv*13engine_config)
        /* The start. */
        *(.text._RNCNv*6daemon4core4open* .text._RNv*4core15start_transport .text._RNv*6checks5start .text.*7runtime7builder*)
        *(.text._RNv*3cli3log5start .text._RNv*5state12load_cluster .text._RNv*11saved_state4load .text._RNv*6events4read)
        *(.text._RNv*6Header6engine .text._RNv*8recorder6record .text._RNv*10Dispatcher4open)
        /* Mail and the web page. */
        *(.text.*6lettre* .text.*4idna* .text.*icu_* .text.*2io3web* .text.*prometheus_client* .text.*5hooks4mail* .text.*4role6Server*)
        /* Reports of bugs. */
        *(.text.*netlink_packet*5Debug3fmt* .text.*rustls*5Debug3fmt* .text.*quinn_proto*5Debug3fmt* .text.*haclusterd*5Debug3fmt*)
        *(.text.*5gimli* .text.*addr2line* .text.*backtrace_rs* .text.*rustc_demangle* .text.*miniz_oxide*)
        /* Parts of libraries that the daemon does not use. */
        *(.text.*netlink_packet_route2tc* .text.*netlink_packet_route5stats* .text.*12multi_thread*)
        *(.text.ZSTD_*lazy* .text.ZSTD_*greedy* .text.ZSTD_*FindBestMatch* .text.ZSTD_*bt* .text.ZSTD_*_opt* .text.ZSTD_ldm*)
        *(.text.ZSTD_*extDict* .text.ZSTD_*dictMatchState* .text.ZSTD_decompressSequencesLong* .text.ZSTDv0* .text.HUFv0* .text.FSEv0*)
    }
    /* A failover needs this code, but only with some configurations. */
    .text.optional : ALIGN(65536) {
        optional_code_start = .;
        *(.text.*2io5cloud* .text.*roxmltree* .text.*x509_parser* .text.*asn1_rs* .text.*der_parser*
          .text.*6webpki11verify_cert* .text.*6webpki3crl* .text.*6rustls6client5tls12* .text.*6rustls6server5tls12*)
        *(.text.*10parse_crls* .text.*RevocationList* .text.*rustls_native_certs* .text.*4ring3rsa* .text.*9RsaSigner*)
        *(.text.*2io8services[0-9]* .text.*2io4ipvs* .text.*2io4vrrp* .text.*7netlink7macvlan* .text.*12virtual_macs3run*)
        *(.text._RI*haclusterd_engine*9Serialize9serialize*10serde_json* .text.*11collect_seq*haclusterd_engine9interface*)
        *(.text.*18haclusterd_journal8recorder6record0* .text._RNv*8Recorder4send .text._RI*18haclusterd_journal*9Serialize9serialize*)
        . = ALIGN(65536);
        optional_code_end = .;
    }
} INSERT AFTER .text;

/* Only a panic needs these tables. */
SECTIONS {
    .rodata.rare : { *(.gcc_except_table .gcc_except_table.*) }
} INSERT AFTER .rodata;
rare_tables_start = ADDR(.rodata.rare);
rare_tables_end = ADDR(.rodata.rare) + SIZEOF(.rodata.rare);

/* Only the dynamic linker reads these. */
relocations_start = ADDR(.rela.dyn);
relocations_end = ADDR(.rela.dyn) + SIZEOF(.rela.dyn);
