mod embed_session_0;
mod exports;
mod lib_0;
mod readme_0;
